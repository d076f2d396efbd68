r"""The slow-request log: "apply request took too long".

    {"level":"warn",…,"msg":"apply request took too long","took":"119.457ms",
     "expected-duration":"100ms","prefix":"read-only range ","request":"key:\"a\" ",
     "response":"range_response_count:1 size:20"}

Source: log lines of 3.5.1.
"""

from collections.abc import Callable
from typing import Any

from kvorum.errors import WireError
from kvorum.golang.text import duration_text
from kvorum.logs.logger import Level, Logger
from kvorum.proto import entries
from kvorum.proto.fast_requests import FastGet
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse, TxnRequest, TxnResponse
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.metrics.request_text import compact, entry_text, txn_text
from kvorum.server.scheduling.long_response import LongResponse

MESSAGE = "apply request took too long"
READ_RANGE, READ_TXN = "read-only range ", "read-only txn "


class SlowRequests:
    """Counts and logs requests that took longer than `limit_s`.

    Callers check the limit themselves, so a fast request costs one comparison.
    """

    __slots__ = ("_counters", "_log", "limit_s")

    def __init__(self, limit_s: float, counters: MemberCounters, log: Logger) -> None:
        self.limit_s = limit_s
        self._counters = counters
        self._log = log

    def applied(self, took_s: float, data: bytes, response: bytes | BaseException) -> None:
        """Log a slow apply, with its response or error."""
        self._log_slow(took_s, "", lambda: _entry_text(data), response, _size_text)  # no prefix

    def read(
        self,
        took_s: float,
        request: RangeRequest | FastGet | TxnRequest,
        response: bytes | LongResponse | BaseException,
    ) -> None:
        """Log a slow range or read-only transaction. `took_s` includes waiting."""
        if isinstance(request, RangeRequest | FastGet):
            self._log_slow(
                took_s, READ_RANGE, lambda: compact(request), response, range_response_text
            )
        else:
            self._log_slow(took_s, READ_TXN, lambda: txn_text(request), response, txn_response_text)

    def long_read(
        self,
        took_s: float,
        request: RangeRequest | TxnRequest,
        answer: LongResponse | WireError,
    ) -> None:
        """Record a finished large read, and log it if it was slow."""
        failed = isinstance(answer, WireError)
        (self._counters.ranges_failed_s if failed else self._counters.ranges_s).observe(took_s)
        if took_s > self.limit_s:
            self.read(took_s, request, answer)

    def dropped_response(self, request: RangeRequest | TxnRequest, reason: str) -> None:
        """Log a cancelled large response. Its client sees only a reset stream."""
        text = compact(request) if isinstance(request, RangeRequest) else txn_text(request)
        self._log.warn("cancelled a large response", reason=reason, request=text)

    def record_stall(self, took_s: float, by: str) -> None:
        self._counters.loop_stalls_s[by].observe(took_s)
        self._log.warn("the event loop was blocked", took=duration_text(took_s), by=by)

    def no_read_index(self, waited_s: float, *, has_leader: bool) -> None:
        if has_leader:
            self._counters.slow_reads += 1
        else:
            self._counters.reads_failed += 1
        self._log.warn(
            "timed out waiting for read index response (local node might have slow network)",
            timeout=duration_text(waited_s),
        )

    def _log_slow(
        self,
        took_s: float,
        prefix: str,
        request: Callable[[], str],
        response: bytes | LongResponse | BaseException,
        describe: Callable[[bytes | LongResponse], str],
    ) -> None:
        self._counters.slow_applies += 1
        if not self._log.takes(Level.WARN, MESSAGE):
            return
        failed = isinstance(response, BaseException)
        fields: dict[str, Any] = {
            "took": duration_text(took_s),
            "expected_duration": duration_text(self.limit_s),
            "prefix": prefix,
            "request": request(),
            "response": "" if isinstance(response, BaseException) else describe(response),
        }
        if failed:
            fields["error"] = response
        self._log.emit(Level.WARN, MESSAGE, fields)


def _entry_text(data: bytes) -> str:
    entry = entries.decode(data)
    try:
        return entry_text(entry) if isinstance(entry, InternalRaftRequest) else compact(entry)
    except RecursionError:
        return "txn:<nested too deep to be shown>"


def _size_text(response: bytes | LongResponse) -> str:
    return f"size:{len(response)}"


def range_response_text(response: bytes | LongResponse) -> str:
    if isinstance(response, LongResponse):
        count = response.keys
    else:
        count = len(RangeResponse.FromString(response).kvs)
    return f"range_response_count:{count} size:{len(response)}"


def txn_response_text(response: bytes | LongResponse) -> str:
    if isinstance(response, LongResponse):  # too large to parse for a log line
        return range_response_text(response)
    parts = [
        f"range_response_count:{len(op.response_range.kvs)}"
        if op.HasField("response_range")
        else f"{(op.WhichOneof('response') or 'none').removeprefix('response_')}:<>"
        for op in TxnResponse.FromString(response).responses
    ]
    return f"responses:<{' '.join(parts)}> size:{len(response)}"
