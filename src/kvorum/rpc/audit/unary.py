"""Reports the JSON gateway's unary calls to the audit log and to `kvorum keys busy`.

Calls over HTTP/2 are reported inline by `rpc.grpc.unary`, which is faster.
"""

import asyncio
from collections.abc import Awaitable
from typing import Any

from kvorum.errors import Code, WireError, status_of
from kvorum.rpc.grpc.calls import SettledMethod
from kvorum.rpc.grpc.counted import AsWireError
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

        def ended(
            status: int, response: bytes | LongResponse | None = None, text: str = ""
        ) -> None:
            took_s = monotonic_s() - start_s
            kind = type(request)
            parsed = request if is_large_txn(kind, raw) else None
            finished = EndedCall(took_s, client, kind, raw, response, status, parsed, text)
            metrics.report(path, finished)

        def failed(error: WireError) -> None:
            ended(status_of(error), text=error.message)

        try:
            response = method(request, raw)
        except Exception as error:
            failed(as_wire_error(error))
            raise
        if isinstance(response, bytes):
            ended(Code.OK, response)
            return response
        future = asyncio.ensure_future(response)

        def resolved(done: asyncio.Future[bytes | LongResponse]) -> None:
            error = None if done.cancelled() else done.exception()
            if done.cancelled():
                ended(Code.CANCELLED)
            elif error is not None:
                failed(as_wire_error(error))
            else:
                ended(Code.OK, done.result())

        future.add_done_callback(resolved)
        return future

    return call
