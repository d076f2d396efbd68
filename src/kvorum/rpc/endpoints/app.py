"""The HTTP endpoints of each kind of port.

| port | endpoints |
| --- | --- |
| clients | /health /livez /readyz /version /metrics /debug/vars, /debug/pprof with its flag |
| metrics | /health /livez /readyz /metrics |

Source: docs/facts/client.md, "Plain HTTP"; `/metrics` ports of 3.5.1.
"""

from collections.abc import Callable
from typing import Final

from kvorum.logs.logger import Level, Logger
from kvorum.proto.versions import Version
from kvorum.rpc.endpoints import log_level
from kvorum.rpc.endpoints.checks import Checks
from kvorum.rpc.endpoints.debug import PPROF, Pprof, debug_vars
from kvorum.rpc.endpoints.health import Health
from kvorum.rpc.endpoints.log_level import LogLevel
from kvorum.rpc.endpoints.metrics import MetricsEndpoint, Source
from kvorum.rpc.endpoints.responses import NOT_FOUND, as_json, clean_path, not_allowed
from kvorum.rpc.http.messages import JSON, HttpRequest, HttpResponse
from kvorum.rpc.metrics.process import GcPauses, process_values
from kvorum.rpc.options import RpcConfig
from kvorum.server.interfaces.clients import HealthSource
from kvorum.server.interfaces.metrics import Values

CHECKS_SINCE: Final = Version(3, 4)
"""Late 3.4 and 3.5 have /livez and /readyz as well."""
REASONS_SINCE: Final = Version(3, 5)
LOG_LEVEL_BEFORE: Final = Version(3, 5)
V2_DEFAULT_BEFORE: Final = Version(3, 4)
NO_V2_API: Final = HttpResponse(
    501, as_json({"message": "Kvorum does not serve the v2 API; set ETCDCTL_API=3"}), JSON
)
"""On a 5xx status a v2 client tries the next member, which may be a stock one."""


class Endpoints:
    """The HTTP endpoints of a member.

    `client` and `metrics` are the apps for the two kinds of port.

    Args:
        server: the member.
        log: receives failed probes; its level can be changed at runtime.
        calls: source of the gRPC metrics.
        config: the presented etcd version selects the endpoints. `enable_pprof` adds
            `/debug/pprof`, and the log level endpoint in every version.
        on_log_level: called with the new level after a change.
    """

    def __init__(
        self,
        server: HealthSource,
        log: Logger,
        calls: Source,
        *,
        config: RpcConfig,
        on_log_level: Callable[[Level], None] | None = None,
    ) -> None:
        self._server = server
        version, pprof = config.version, config.enable_pprof
        self._health = Health(server, log, reasons=version >= REASONS_SINCE)
        self._checks = Checks(server, log) if version >= CHECKS_SINCE else None
        self._had_v2 = version < V2_DEFAULT_BEFORE  # stock served the v2 API by default
        self._pprof = Pprof() if pprof else None
        changes_level = pprof or version < LOG_LEVEL_BEFORE
        self._log_level = LogLevel(log, on_log_level) if changes_level else None
        self.pauses = GcPauses()
        sources: list[Source] = [server.metrics, calls, self._health.values, self._process]
        if self._checks is not None:
            sources.append(self._checks.values)
        self._metrics = MetricsEndpoint(sources)

    def _process(self) -> Values:
        return process_values(self.pauses)

    async def client(self, request: HttpRequest) -> HttpResponse:
        """Handle a request on a client port."""
        path, redirect_or_error = clean_path(request)
        if redirect_or_error is not None:
            return redirect_or_error
        if path == "/version":
            if request.method != "GET":
                return not_allowed("GET")
            return HttpResponse(200, as_json(self._server.versions()), JSON)
        if path == "/debug/vars":
            return debug_vars(request, self._server, self.pauses)
        if path.startswith("/v2/") and self._had_v2:
            return NO_V2_API
        if self._pprof is not None and (path == PPROF or path.startswith(f"{PPROF}/")):
            return await self._pprof.handle(request, path)
        if self._log_level is not None and path == log_level.PATH:
            return await self._log_level.handle(request)
        return await self._probe(request, path)

    async def metrics(self, request: HttpRequest) -> HttpResponse:
        """Handle a request on a metrics port."""
        path, redirect_or_error = clean_path(request)
        return redirect_or_error or await self._probe(request, path)

    async def _probe(self, request: HttpRequest, path: str) -> HttpResponse:
        if path == "/health":
            return await self._health.handle(request)
        if path == "/metrics":
            return self._metrics.handle(request)
        if self._checks is not None and self._checks.covers(path):
            return await self._checks.handle(request, path)
        return NOT_FOUND
