"""Reports the JSON gateway's unary calls to the audit log and to `kvorum keys busy`.

Calls over HTTP/2 are reported inline by `rpc.grpc.unary`, which is faster.
"""

from collections.abc import Awaitable
from typing import Any

from kvorum.errors import Code, status_of
from kvorum.rpc.grpc.calls import SettledMethod
from kvorum.rpc.grpc.counted import AsWireError, Outcome, call_observed
from kvorum.rpc.grpc.large_requests import is_large_txn
from kvorum.rpc.metrics.calls import CallMetrics, Client, EndedCall
from kvorum.runtime.clock import monotonic_s
from kvorum.server.scheduling.long_response import LongResponse


def audited_unary(
    method: SettledMethod,
    metrics: CallMetrics,
    path: str,
    client: Client,
    as_wire_error: AsWireError,
) -> SettledMethod:
    """Wrap the method at `path` to report each call by `client`."""

    def call(request: Any, raw: bytes) -> bytes | Awaitable[bytes | LongResponse]:
        start_s = monotonic_s()

        def report(
            status: int, response: bytes | LongResponse | None = None, text: str = ""
        ) -> None:
            took_s = monotonic_s() - start_s
            kind = type(request)
            parsed = request if is_large_txn(kind, raw) else None
            finished = EndedCall(took_s, client, kind, raw, response, status, parsed, text)
            metrics.report(path, finished)

        def ended(outcome: Outcome) -> None:
            if isinstance(outcome, BaseException):
                error = as_wire_error(outcome)
                report(status_of(error), text=error.message)
            else:
                report(Code.CANCELLED if outcome is None else Code.OK, outcome)

        return call_observed(method, request, raw, ended)

    return call
