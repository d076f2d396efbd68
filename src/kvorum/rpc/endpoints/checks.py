"""`/livez` and `/readyz`: Kubernetes-style health checks, individually or combined.

    GET /readyz?verbose&exclude=non_learner
    [+]data_corruption ok
    [+]serializable_read ok
    [+]linearizable_read ok
    ok

Source: docs/facts/client.md, "Plain HTTP"; KEP-4331.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

from kvorum.errors import KvorumError
from kvorum.logs.logger import Logger
from kvorum.rpc.endpoints.responses import NOSNIFF, error, not_allowed
from kvorum.rpc.http.messages import TEXT, HttpRequest, HttpResponse
from kvorum.server.interfaces.clients import HealthSource
from kvorum.server.interfaces.metrics import Labelled, Value, Values

Check = Callable[[HealthSource], Awaitable[None]]


class CheckFailedError(KvorumError):
    """A health check failed; the message gives the reason."""


async def _data_corruption(server: HealthSource) -> None:
    if "CORRUPT" in server.active_alarms():
        raise CheckFailedError("alarm activated: CORRUPT")


async def _serializable_read(server: HealthSource) -> None:
    await server.check_read(linearizable=False)


async def _linearizable_read(server: HealthSource) -> None:
    await server.check_read(linearizable=True)


async def _non_learner(server: HealthSource) -> None:
    if server.is_learner():
        raise CheckFailedError("not supported for learner")


CHECKS: Final[Mapping[str, Mapping[str, Check]]] = {
    "livez": {"serializable_read": _serializable_read},
    "readyz": {
        "data_corruption": _data_corruption,
        "serializable_read": _serializable_read,
        "linearizable_read": _linearizable_read,
        "non_learner": _non_learner,
    },
}
"""Checks by endpoint and name."""


class Checks:
    """Serves `/livez`, `/readyz` and their individual checks, and counts the results."""

    def __init__(self, server: HealthSource, log: Logger) -> None:
        self._server = server
        self._log = log
        self._last: dict[tuple[str, ...], int] = {}
        self._counts: dict[tuple[str, ...], int] = {}

    def covers(self, path: str) -> bool:
        """Return whether `path` is one of these endpoints."""
        _, kind, *names = path.split("/")
        known = CHECKS.get(kind)
        return known is not None and (not names or (len(names) == 1 and names[0] in known))

    async def handle(self, request: HttpRequest, path: str) -> HttpResponse:
        """Run the checks at `path`, which `covers` must have accepted."""
        if request.method != "GET":
            self._log.warn("Health request error", path=path, status_code=405)
            return not_allowed("GET")
        _, kind, *names = path.split("/")
        if not names:
            excluded = request.query.get("exclude", ())
            names = [name for name in CHECKS[kind] if name not in excluded]
        succeeded, lines = await self._run(kind, names)
        if not succeeded:
            self._log.error("Health check error", path=path, reason=lines, status_code=503)
            return error(503, lines)
        shown = lines if "verbose" in request.query else ""
        return HttpResponse(200, f"{shown}ok\n".encode(), TEXT, (NOSNIFF,))

    async def _run(self, kind: str, names: Iterable[str]) -> tuple[bool, str]:
        """Run checks. Return whether all passed, and a line for each."""
        succeeded, lines = True, []
        for name in names:
            try:
                await CHECKS[kind][name](self._server)
            except KvorumError as failure:
                succeeded = False
                lines.append(f"[-]{name} failed: {getattr(failure, 'message', failure)}\n")
                self._record_result(kind, name, has_passed=False)
            else:
                lines.append(f"[+]{name} ok\n")
                self._record_result(kind, name, has_passed=True)
        return succeeded, "".join(lines)

    def _record_result(self, kind: str, name: str, *, has_passed: bool) -> None:
        self._last[name, kind] = int(has_passed)
        key = (name, "success" if has_passed else "error", kind)
        self._counts[key] = self._counts.get(key, 0) + 1

    def values(self) -> Values:
        values: dict[str, Value | Labelled] = {
            "etcd_server_healthcheck": dict(self._last),
            "etcd_server_healthchecks_total": dict(self._counts),
        }
        return values
