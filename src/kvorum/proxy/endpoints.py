"""The HTTP endpoints of the gRPC proxy.

    /metrics         a member's metrics
    /health          whether the cluster serves a read
    /proxy/metrics   the proxy's own metrics
    /proxy/health    the same as /health
    /debug/pprof/    with --enable-pprof

Source: observed on stock 3.5.1 and 3.6.
"""

import asyncio
from collections.abc import Collection
from http.client import HTTPException
from typing import Any, Final

from kvorum.client.calls.http import http_connection
from kvorum.client.calls.methods import RANGE
from kvorum.client.calls.tls import TlsOptions
from kvorum.client.calls.transport import Transport
from kvorum.errors import UnavailableError, WireError
from kvorum.logs.logger import Logger
from kvorum.proto.rpc_pb2 import RangeRequest
from kvorum.proxy.cache import RangeCache
from kvorum.proxy.watch_broadcast import WatchMetrics
from kvorum.rpc.endpoints.debug import PPROF, Pprof
from kvorum.rpc.endpoints.metrics import MetricsEndpoint
from kvorum.rpc.endpoints.responses import NOT_FOUND, as_json, clean_path, error, not_allowed
from kvorum.rpc.http.messages import HttpRequest, HttpResponse
from kvorum.rpc.metrics.calls import CallMetrics
from kvorum.rpc.metrics.exposition import CONTENT_TYPE
from kvorum.rpc.metrics.process import GcPauses, process_values
from kvorum.runtime.threads import start_call
from kvorum.server.interfaces.metrics import Values
from kvorum.tls.reload import reload_metrics
lazy from kvorum.tls.contexts import TlsServer

REQUEST_TIMEOUT_S: Final = 5.0
METRICS_BYTES_MAX: Final = 16 * 1024 * 1024


class ProxyEndpoints:
    """The proxy's HTTP handler. `tls` is used for connections to the members.

    `servers` are the TLS contexts of its listeners.
    """

    def __init__(
        self,
        transport: Transport,
        tls: TlsOptions | None,
        calls: CallMetrics,
        cache: RangeCache,
        watches: WatchMetrics,
        log: Logger,
        *,
        pprof: bool,
        servers: Collection[TlsServer] = (),
    ) -> None:
        self._transport = transport
        self._tls = tls
        self._servers = servers
        self._cache = cache
        self._watches = watches
        self._log = log
        self._pprof = Pprof() if pprof else None
        self._pauses = GcPauses()
        self._own = MetricsEndpoint(
            [calls.values, self._values, lambda: process_values(self._pauses)]
        )

    async def handle(self, request: HttpRequest) -> HttpResponse:
        path, redirect_or_error = clean_path(request)
        if redirect_or_error is not None:
            return redirect_or_error
        if path in {"/health", "/proxy/health"}:
            return await self._health(request)
        if path == "/metrics":
            return await asyncio.wrap_future(start_call(self._metrics_of_member))
        if path == "/proxy/metrics":
            return self._own.handle(request)
        if self._pprof is not None and (path == PPROF or path.startswith(f"{PPROF}/")):
            return await self._pprof.handle(request, path)
        return NOT_FOUND

    def _values(self) -> Values:
        watches, cache = self._watches, self._cache
        return {
            **reload_metrics(state for server in self._servers for state in server.reload_states()),
            "etcd_grpc_proxy_cache_hits_total": cache.hits,
            "etcd_grpc_proxy_cache_keys_total": len(cache),
            "etcd_grpc_proxy_cache_misses_total": cache.misses,
            "etcd_grpc_proxy_events_coalescing_total": watches.coalesced_events,
            "etcd_grpc_proxy_watchers_coalescing_total": watches.receivers - watches.feeds,
        }

    async def _health(self, request: HttpRequest) -> HttpResponse:
        if request.method != "GET":
            return not_allowed("GET")
        reason = ""
        try:
            await self._transport.unary(
                RANGE, RangeRequest(key=b"a", limit=1, keys_only=True), timeout_s=REQUEST_TIMEOUT_S
            )
        except UnavailableError as failure:
            reason = f"GET ERROR:{failure.message}"
        except WireError:
            pass  # a permission error still shows that the cluster responds
        shown: dict[str, Any] = {"health": "false" if reason else "true", "reason": reason}
        body = as_json(shown)
        if not reason:
            return HttpResponse(200, body)
        self._log.warn("/health error", output=body.decode(), status_code=503)
        return error(503, body.decode())

    def _metrics_of_member(self) -> HttpResponse:
        """Return the metrics of the first member that responds."""
        problem = ""
        for endpoint in self._transport.ring.endpoints:
            if endpoint.is_unix:
                problem = "metrics cannot be fetched from Unix socket endpoints"
                continue
            try:
                connection = http_connection(
                    endpoint.text,
                    self._tls,
                    verify=self._transport.options.verify_tls,
                    timeout_s=REQUEST_TIMEOUT_S,
                )
                try:
                    connection.request("GET", "/metrics")
                    response = connection.getresponse()
                    return HttpResponse(
                        response.status, response.read(METRICS_BYTES_MAX), CONTENT_TYPE
                    )
                finally:
                    connection.close()
            except (OSError, HTTPException) as failure:
                problem = str(failure)
        return error(503, f"failed to fetch metrics from any member: {problem}")
