"""HTTP requests and responses, independent of the HTTP version.

The endpoints of the client port are in `rpc.endpoints`, those of the peer port in `peer.service`.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from email.utils import formatdate
from http import HTTPStatus
from typing import Final
from urllib.parse import parse_qs, urlsplit

from kvorum.http2.headers import Headers

TEXT: Final = "text/plain; charset=utf-8"
JSON: Final = "application/json"
CLIENT_CLOSED_REQUEST: Final = 499
"""Nonstandard; grpc-gateway 2 uses it for cancelled calls."""


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """An HTTP request. `target` is the path with its query; header names are in lower case."""

    method: str
    target: str
    headers: Headers = ()
    body: bytes = b""
    """A prefix of the body, for the HTTP endpoints; see `exchange.BODY_KEPT_BYTES_MAX`."""
    is_secure: bool = False
    """The request arrived over TLS."""
    common_name: str = ""
    """From the client's certificate; empty without one."""

    def header(self, name: bytes) -> str:
        """Return the first value of the header `name`, or empty if absent."""
        for key, value in self.headers:
            if key == name:
                return value.decode("latin-1")
        return ""

    @property
    def host(self) -> str:
        """The `:authority` or `Host` header, including its port."""
        return self.header(b":authority") or self.header(b"host")

    @property
    def path(self) -> str:
        # `urlsplit` would take `//host` for an authority, but here it is a path.
        target = self.target
        return target.partition("?")[0] if target.startswith("/") else urlsplit(target).path

    @property
    def query(self) -> dict[str, list[str]]:
        return parse_qs(self.target.partition("?")[2], keep_blank_values=True)


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """A complete HTTP response."""

    status: int
    body: bytes
    content_type: str = TEXT
    extra: tuple[tuple[str, str], ...] = ()

    @property
    def headers(self) -> list[tuple[str, str]]:
        """The response's own headers. An empty content type is omitted."""
        kind = [("content-type", self.content_type)] if self.content_type else []
        length = [] if self.status == 204 else [("content-length", str(len(self.body)))]
        return [*kind, *length, ("date", formatdate(usegmt=True)), *self.extra]


def phrase(status: int) -> str:
    """Return the reason phrase of an HTTP status."""
    if status == CLIENT_CLOSED_REQUEST:
        return "Client Closed Request"
    return HTTPStatus(status).phrase


HttpApp = Callable[[HttpRequest], Awaitable[HttpResponse]]
