"""Validates Host, Origin and the bearer token, and defines the security headers of responses.

The token travels in a header and not in a cookie, which the browser would also send to other ports
of the host. So no other site can make a browser send it. The page has no data, and needs none.
"""

import hmac
import re
from dataclasses import dataclass

from starlette.datastructures import Headers
from starlette.responses import JSONResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from kvorum.tls.names import PeerIdentity

POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    # The browser then refuses to parse any string as markup.
    "require-trusted-types-for 'script'; trusted-types 'none'"
)
HEADERS = [
    ("Content-Security-Policy", POLICY),
    ("Cache-Control", "no-store"),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "same-origin"),
    ("X-Accel-Buffering", "no"),  # or nginx holds back live updates
    ("X-Content-Type-Options", "nosniff"),
]
_HOST = re.compile(r"(\[[0-9a-f:.]+\]|[\w.-]+)(:\d+)?", re.ASCII)


def error_response(status: int, kind: str, message: str) -> Response:
    return JSONResponse({"error": {"kind": kind, "message": message}}, status)


@dataclass(frozen=True, slots=True)
class Guard:
    """Middleware that rejects requests for other hosts, from other sites, or without the token."""

    app: ASGIApp
    token: str
    identity: PeerIdentity
    """The console's host names and addresses. Any port is accepted, for the sake of tunnels."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await (self._rejection(scope) or self.app)(scope, receive, send)

    def _rejection(self, scope: Scope) -> Response | None:
        headers = Headers(scope=scope)
        host = headers.get("host", "").lower()
        match = _HOST.fullmatch(host)
        if match is None or not self.identity.matches_host(match[1]):
            text = (
                "the console is not served under this host name. In place of a reverse proxy, use "
                "a TCP tunnel such as `ssh -L`, or pass --listen-cert for this name"
            )
            return error_response(421, "host", text)
        origin = f"{scope['scheme']}://{host}"
        if headers.get("origin", origin) != origin:
            return error_response(403, "origin", "requests from other sites are not allowed")
        if scope["method"] in {"GET", "HEAD"}:  # the API has only POST
            return None
        expected = f"Bearer {self.token}".encode()
        if not hmac.compare_digest(headers.get("authorization", "").encode(), expected):
            return error_response(401, "token", "open the URL that `kvorum console` printed")
        return None
