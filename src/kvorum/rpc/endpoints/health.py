"""The `/health` endpoint.

Source: docs/facts/client.md, "Plain HTTP"; order of the checks, texts and log lines as 3.5.1.
"""

from typing import Any

from kvorum.errors import WireError
from kvorum.logs.logger import Logger
from kvorum.rpc.endpoints.responses import as_json, error, not_allowed
from kvorum.rpc.http.messages import HttpRequest, HttpResponse
from kvorum.server.interfaces.clients import HealthSource
from kvorum.server.interfaces.metrics import Values

KNOWN_ALARMS = frozenset({"NOSPACE", "CORRUPT"})


class Health:
    """Serves `/health`, and counts successes and failures.

    Args:
        server: the member.
        reasons: include the `reason` field (since 3.5).
        log: receives failed checks.
    """

    def __init__(self, server: HealthSource, log: Logger, *, reasons: bool) -> None:
        self._server = server
        self._log = log
        self._reasons = reasons
        self._good = 0
        self._bad = 0

    async def handle(self, request: HttpRequest) -> HttpResponse:
        if request.method != "GET":
            self._log.warn("/health error", status_code=405)
            return not_allowed("GET")
        query = request.query
        reason = await self.reason(
            serializable=query.get("serializable", [""])[0] == "true",
            excluded=frozenset(query.get("exclude", ())),
        )
        shown: dict[str, Any] = {"health": "false" if reason else "true"}
        if self._reasons:
            shown["reason"] = reason
        body = as_json(shown)
        if not reason:
            self._good += 1
            return HttpResponse(200, body)
        self._bad += 1
        self._log.warn("/health error", output=body.decode(), status_code=503)
        return error(503, body.decode())

    async def reason(self, *, serializable: bool, excluded: frozenset[str]) -> str:
        """Return why the member is unhealthy, or empty if it is healthy."""
        server = self._server
        for alarm in server.active_alarms():
            if alarm not in excluded:
                name = alarm if alarm in KNOWN_ALARMS else "UNKNOWN"
                self._log.warn("serving /health false due to an alarm", alarm=alarm)
                return f"ALARM {name}"
        if not serializable and not server.has_leader():
            self._log.warn("serving /health false; no leader")
            return "RAFT NO LEADER"
        try:
            await server.check_read(linearizable=not serializable)
        except WireError as failure:
            self._log.warn("serving /health false; Range fails", error=failure)
            return f"RANGE ERROR:{failure.message}"
        return ""

    def values(self) -> Values:
        return {
            "etcd_server_health_success": self._good,
            "etcd_server_health_failures": self._bad,
        }
