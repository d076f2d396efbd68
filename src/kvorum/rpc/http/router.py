"""Access control and routing of non-gRPC requests."""

from typing import Protocol

from kvorum.http2.streams import Receiver
from kvorum.logs.logger import Logger
from kvorum.rpc.http.access import Access, host_name
from kvorum.rpc.http.exchange import AppReceiver, Exchange, FixedReceiver, HttpService
from kvorum.rpc.http.messages import HttpApp, HttpRequest, HttpResponse


class PathService(HttpService, Protocol):
    """An `HttpService` for some paths."""

    def covers(self, request: HttpRequest) -> bool:
        """Return whether this service handles the request's path."""
        ...


class Router:
    """Routes HTTP requests.

    Args:
        app: the HTTP endpoints, and the fallback for all other paths.
        gateway: handles the paths that it covers, if given.
        access: host and CORS policy; None allows all and adds no CORS headers.
    """

    def __init__(
        self,
        app: HttpApp,
        *,
        gateway: PathService | None = None,
        access: Access | None = None,
        log: Logger,
    ) -> None:
        self._app = app
        self.gateway = gateway
        self._access = access
        self._log = log

    def open(self, request: HttpRequest, exchange: Exchange) -> Receiver:
        """Start a request, and return the receiver for its body."""
        access = self._access
        if access is not None:
            refusal = access.refusal(request)
            if refusal is not None:
                self._log.warn(
                    "rejecting HTTP request to prevent DNS rebinding attacks",
                    host=host_name(request.host),
                )
                return FixedReceiver(refusal, exchange)
            exchange.common = access.headers(request)
            if request.method == "OPTIONS":
                return FixedReceiver(HttpResponse(200, b"", content_type=""), exchange)
        gateway = self.gateway
        if gateway is not None and gateway.covers(request):
            return gateway.open(request, exchange)
        return AppReceiver(self._app, request, exchange, self._log)

    def takes_websocket(self, request: HttpRequest) -> bool:
        """Return whether the request may upgrade to a WebSocket that carries its body."""
        if self._access is not None and self._access.refusal(request) is not None:
            return False
        return self.gateway is not None and self.gateway.covers(request)
