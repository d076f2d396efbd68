r"""Logs unary calls that took longer than `--warning-unary-request-duration`.

At debug level it logs all unary calls.

    {"level":"warn",…,"msg":"request stats","start time":"…","time spent":"412ms",
     "remote":"127.0.0.1:5276","response type":"/etcdserverpb.KV/Put","request count":1,
     "request size":6,"response count":0,"response size":26,"request content":"key:\"a\" …"}

Counts and sizes are -1 for non-KV methods, whose content is not logged either.

Source: log lines of 3.5.1 at level debug.
"""

from datetime import UTC, datetime
from typing import Any

from kvorum.golang.text import duration_text
from kvorum.logs.logger import Level, Logger
from kvorum.proto import strict
from kvorum.proto.rpc_pb2 import (
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    RangeRequest,
    RangeResponse,
    TxnRequest,
    TxnResponse,
)
from kvorum.rpc.metrics.calls import Describe, EndedCall
from kvorum.runtime.clock import unix_ms
from kvorum.server.metrics.request_text import request_text
from kvorum.server.scheduling.long_response import LongResponse

MESSAGE = "request stats"
_UNKNOWN = -1
_KEY_REQUESTS = (PutRequest, RangeRequest, DeleteRangeRequest, TxnRequest)


class SlowCalls:
    """A `CallMetrics.slow` callback that writes to the server log.

    Args:
        warning_s: slower calls are logged as warnings, the others at debug level.
    """

    def __init__(self, log: Logger, warning_s: float) -> None:
        self._log = log
        self._warning_s = warning_s

    def __call__(self, path: str, took_s: float, describe: Describe) -> None:
        level = Level.WARN if took_s > self._warning_s else Level.DEBUG
        if not self._log.takes(level, MESSAGE):
            return
        call = describe()
        fields = {
            "start time": _timestamp(unix_ms() / 1000 - call.took_s),
            "time spent": duration_text(call.took_s),
            "remote": call.client.remote,
            "response type": path,
        }
        self._log.emit(level, MESSAGE, fields | _content(call))


def _timestamp(unix_s: float) -> str:
    return datetime.fromtimestamp(unix_s, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _content(call: EndedCall) -> dict[str, Any]:
    known = call.kind in _KEY_REQUESTS and call.response is not None
    counts = (_UNKNOWN, _UNKNOWN)
    text = ""
    if known:
        assert call.response is not None
        request = call.request()
        counts = _counts(request, call.response)
        text = request_text(request)
    return {
        "request count": counts[0],
        "request size": len(call.message) if known else _UNKNOWN,
        "response count": counts[1],
        "response size": len(call.response or b"") if known else _UNKNOWN,
        "request content": text,
    }


def _counts(request: Any, response: bytes | LongResponse) -> tuple[int, int]:
    """Count the keys in the request and in the response, as 3.5.1 does."""
    if isinstance(response, LongResponse):  # a large read, which has counted its keys
        return len(request.success) if isinstance(request, TxnRequest) else 0, response.keys
    if isinstance(request, PutRequest):
        return 1, 0
    if isinstance(request, RangeRequest):
        return 0, len(RangeResponse.FromString(response).kvs)
    if isinstance(request, DeleteRangeRequest):
        return 0, DeleteRangeResponse.FromString(response).deleted
    parsed = strict.parse(TxnResponse, response)  # it may be nested deeper than the request
    operations = request.success if parsed.succeeded else request.failure
    keys_count = sum(len(op.response_range.kvs) for op in parsed.responses)
    return len(operations), keys_count
