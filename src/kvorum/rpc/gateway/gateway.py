"""Routing of JSON gateway requests."""

import posixpath
from typing import Final
from urllib.parse import unquote

from kvorum.http2.streams import Receiver
from kvorum.proto.versions import Version
from kvorum.rpc.gateway.body import BODY_BYTES_PER_MESSAGE_BYTE, Budget
from kvorum.rpc.gateway.decoder import Decoder
from kvorum.rpc.gateway.dialect import Dialect
from kvorum.rpc.gateway.routes import prefixes, routes
from kvorum.rpc.gateway.stream import StreamRequest
from kvorum.rpc.gateway.unary import UnaryRequest
from kvorum.rpc.grpc.routing import GrpcApp
from kvorum.rpc.http.exchange import Exchange, FixedReceiver
from kvorum.rpc.http.messages import HttpRequest, HttpResponse

_POST: Final = "POST"
_NO_CERTIFICATES: Final = HttpResponse(
    400,
    b"CommonName of client sending a request against gateway will be ignored and not used as "
    b"expected\n",
)
"""For a client that may expect its certificate to authenticate it. Source: 3.5.1 and 3.6."""


class Gateway:
    """The JSON gateway; a `router.PathService`.

    Args:
        services: the gRPC methods.
        version: the presented etcd version, which selects paths and response formats.
    """

    def __init__(self, services: GrpcApp, version: Version) -> None:
        self.services = services
        self.dialect = Dialect(version)
        self.decoder = Decoder(version, services.size_max, services.metrics.audit)
        self.budget = Budget(BODY_BYTES_PER_MESSAGE_BYTE * services.size_max)
        self._prefixes = prefixes(version)
        self._routes = routes(version)

    def covers(self, request: HttpRequest) -> bool:
        path = _clean(_path(request))
        return any(path.startswith(f"{prefix}/") for prefix in self._prefixes) or (
            path == self._prefixes[0]  # the version's own prefix, which `open` redirects
        )

    def open(self, request: HttpRequest, exchange: Exchange) -> Receiver:
        path = _path(request)
        clean = _clean(path)
        if clean == self._prefixes[0]:  # `/v3` is redirected to `/v3/`
            clean += "/"
        if clean != path:
            return FixedReceiver(_moved(clean, request), exchange)
        if request.common_name and self.services.knows_certificates:
            return FixedReceiver(_NO_CERTIFICATES, exchange)
        prefix = next(prefix for prefix in self._prefixes if path.startswith(f"{prefix}/"))
        route = self._routes.get(path.removeprefix(prefix))
        if route is None:
            return FixedReceiver(self.dialect.not_found(), exchange)
        if request.method != _POST:
            return FixedReceiver(self.dialect.method_not_allowed(), exchange)
        if route.client_streams or route.server_streams:
            return StreamRequest(self, route, request, exchange)
        return UnaryRequest(self, route, request, exchange)


def _path(request: HttpRequest) -> str:
    return unquote(request.target.partition("?")[0])


def _clean(path: str) -> str:
    """Remove empty, `.` and `..` segments from a path."""
    if "//" not in path and "/." not in path:
        return path
    clean = posixpath.normpath(path)
    return f"{clean.removeprefix('/') if clean.startswith('//') else clean}" + (
        "/" if path.endswith("/") and clean != "/" else ""
    )


def _moved(path: str, request: HttpRequest) -> HttpResponse:
    """Redirect to `path` with the same query, without a body or a content type."""
    query = request.target.partition("?")[2]
    return HttpResponse(301, b"", "", extra=(("location", f"{path}?{query}" if query else path),))
