"""One HTTP request and its response, independent of the HTTP version.

An `HttpService` gets a request once its headers have arrived, and returns a
`http2.streams.Receiver` for the body. It responds through the request's `Exchange`: immediately,
later, or as a stream.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Final, Protocol

from kvorum.http2.streams import Receiver
from kvorum.logs.logger import Logger
from kvorum.rpc.http.messages import HttpApp, HttpRequest, HttpResponse
from kvorum.server.interfaces.coroutines import cancel_and_forget

BODY_BYTES_MAX: Final = 1024 * 1024
"""Limit for a request body that is discarded."""
BODY_KEPT_BYTES_MAX: Final = 1024
"""Prefix of the body that an HTTP endpoint receives."""

HeaderList = tuple[tuple[str, str], ...]


class Exchange(Protocol):
    """The response side of one request. Once the response is complete, methods do nothing."""

    common: HeaderList
    """Extra headers for the response."""
    on_writable: Callable[[], None] | None
    """Called when the buffer has drained, after `send` or `has_room` returned False."""

    @property
    def remote(self) -> str:
        """The client's address; empty once the request is finished."""
        ...

    def respond(self, response: HttpResponse) -> None:
        """Send a complete response."""
        ...

    def start(self, status: int, headers: HeaderList) -> None:
        """Start a response of unknown length."""
        ...

    def send(self, data: bytes) -> bool:
        """Send a chunk of the body.

        Returns:
            False if the sender should pause. The data is buffered either way.
        """
        ...

    def send_line(self, parts: list[bytes]) -> bool:
        """Send `parts` and a newline as one chunk, as `send` does, without copying them."""
        ...

    @property
    def unsent_bytes(self) -> int:
        """The bytes of the response that the socket has not taken yet."""
        ...

    def has_room(self, unsent_bytes_max: int) -> bool:
        """Return whether at most `unsent_bytes_max` bytes are unsent."""
        ...

    def finish(self) -> None:
        """Finish a started response."""
        ...

    def abort(self) -> None:
        """Discard unsent data and abort the connection or stream, whose client does not read."""
        ...

    def hold(self, size: int) -> bool:
        """Record `size` buffered request bytes. Return False above the connection's limit."""
        ...

    def set_read_paused(self, held: bool) -> None:
        """Pause or resume reading the request body."""
        ...

    def disable_timeout(self) -> None:
        """Disable the request timeout. From now on, EOF from the client cancels the request."""
        ...


class HttpService(Protocol):
    """Handles HTTP requests."""

    def open(self, request: HttpRequest, exchange: Exchange) -> Receiver: ...


class AppReceiver:
    """Receives a request for an `HttpApp`: keeps a prefix of the body, and counts the rest."""

    __slots__ = ("_app", "_body", "_body_bytes", "_exchange", "_log", "_request", "_task")

    def __init__(self, app: HttpApp, request: HttpRequest, exchange: Exchange, log: Logger) -> None:
        self._app = app
        self._request = request
        self._exchange = exchange
        self._log = log
        self._body = b""
        self._body_bytes = 0
        self._task: asyncio.Task[None] | None = None

    def data(self, chunk: bytes, ended: bool) -> None:
        if self._body_bytes > BODY_BYTES_MAX:
            return  # already rejected
        self._body_bytes += len(chunk)
        if self._body_bytes > BODY_BYTES_MAX:
            self._exchange.respond(HttpResponse(413, b"413 Request Entity Too Large"))
            return
        self._body += chunk[: BODY_KEPT_BYTES_MAX - len(self._body)]
        if ended:
            self._task = asyncio.ensure_future(self._respond())

    def cancelled(self) -> None:
        if self._task is not None:
            cancel_and_forget(self._task)
            self._task = None

    async def _respond(self) -> None:
        try:
            response = await self._app(replace(self._request, body=self._body))
        except Exception as error:
            self._log.error("failed to handle a request", path=self._request.path, error=error)
            response = HttpResponse(500, b"Internal Server Error\n")
        self._exchange.respond(response)


class FixedReceiver:
    """Discards the request body, then sends a predetermined response."""

    __slots__ = ("_body_bytes", "_exchange", "_response")

    def __init__(self, response: HttpResponse, exchange: Exchange) -> None:
        self._response = response
        self._exchange = exchange
        self._body_bytes = 0

    def data(self, chunk: bytes, ended: bool) -> None:
        self._body_bytes += len(chunk)
        if ended or self._body_bytes > BODY_BYTES_MAX:
            self._exchange.respond(self._response)

    def cancelled(self) -> None:
        """Do nothing: there is nothing to release."""
