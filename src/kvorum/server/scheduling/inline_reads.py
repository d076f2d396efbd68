"""Answers a range or a read-only transaction at once, or turns it into a `LongRead`.

`replication.read_index.Reads` calls it once the member's state is recent enough.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final, Protocol

from kvorum.auth import AuthStore
from kvorum.base.histogram import Histogram
from kvorum.errors import AnswerTooLargeError, UserEmptyError, WireError
from kvorum.mvcc import requests
from kvorum.mvcc.checks import SINGLE_KEYS_MAX
from kvorum.mvcc.long_reads import Steps, long_range, long_txn, range_keys, txn_inline
from kvorum.mvcc.store import Store
from kvorum.mvcc.work import BYTES_PER_WORK, INLINE_STEPS_MAX, INLINE_WORK_MAX
from kvorum.proto.fast_requests import FastGet
from kvorum.proto.rpc_pb2 import (
    RangeRequest,
    TxnRequest,
)
from kvorum.runtime.clock import monotonic_s, read_deadline_s
from kvorum.server.scheduling.long_reads import LongRead, LongReads
from kvorum.server.scheduling.time_budget import has_long_work

TURN_WORK_MAX: Final = 4 * INLINE_WORK_MAX
"""The work (see `mvcc.work`) of inline reads in one event loop iteration."""
SHORT_RANGE_KEYS_MAX: Final = 64
"""While long work is queued, a range of more keys joins it. Else lists would outrun the budget."""
SMALL_GET_BYTES_MAX: Final = 4096
SMALL_GET_S_MAX: Final = 0.0001
"""Gets up to this size and time cost no more than their request, and are not counted."""
TURN_STEPS_MAX: Final = 4 * INLINE_STEPS_MAX
"""`TURN_WORK_MAX` as a time, for a slow disk."""


class SlowReadLog(Protocol):
    """See `metrics.slow.SlowRequests`."""

    limit_s: float

    def read(self, took_s: float, request: Any, response: bytes) -> None: ...


class RangeReader:
    """Each method returns the encoded response, or a `LongRead` that builds it in steps.

    One socket read or one read index can release thousands of reads. Those beyond `TURN_WORK_MAX`
    become long reads too, which bounds the time and memory of a burst.

    Args:
        header_at: returns the encoded response header at a revision.
        read_txn: runs a read-only transaction of single keys.
        ranges_s, failed_s: get the duration of each read.
    """

    def __init__(
        self,
        store: Store,
        auth: AuthStore,
        long_reads: LongReads,
        *,
        header_at: Callable[[int], bytes],
        read_txn: Callable[[TxnRequest], bytes],
        slow: SlowReadLog,
        ranges_s: Histogram,
        failed_s: Histogram,
    ) -> None:
        self._store = store
        self._auth = auth
        self._long_reads = long_reads
        self._header_at = header_at
        self._read_txn = read_txn
        self._slow = slow
        self._ranges_s = ranges_s
        self._failed_s = failed_s
        self._turn_work = 0
        self._turn_end_s = 0.0

    @property
    def is_busy(self) -> bool:
        """Whether further reads must wait for a later iteration of the loop."""
        return self._turn_work > TURN_WORK_MAX

    def charge(self, work: int) -> None:
        """Count work that was done inline in this iteration of the loop."""
        if work and not self._turn_work:  # the first in this iteration
            asyncio.get_running_loop().call_soon(self._end_turn)
            self._turn_end_s = read_deadline_s(TURN_STEPS_MAX)
        elif work and monotonic_s() >= self._turn_end_s:
            work = TURN_WORK_MAX  # the time is up, so further reads must wait
        self._turn_work += work

    def _end_turn(self) -> None:
        self._turn_work = 0

    def get(self, request: FastGet) -> bytes | LongRead:
        """Read one key at the current revision (fast path)."""
        if self._turn_work > TURN_WORK_MAX:
            return self.range(RangeRequest(key=request.key, serializable=request.serializable))
        store, started_s = self._store, monotonic_s()
        response = requests.get_fast(store, request.key, self._header_at(store.revision))
        took_s = monotonic_s() - started_s
        if len(response) > SMALL_GET_BYTES_MAX or took_s > SMALL_GET_S_MAX:
            self.charge(1 + len(response) // BYTES_PER_WORK)
        self._ranges_s.observe(took_s)
        if took_s > self._slow.limit_s:
            self._slow.read(took_s, request, response)
        return response

    def range(self, request: RangeRequest) -> bytes | LongRead:
        store, started_s = self._store, monotonic_s()
        if self._turn_work > TURN_WORK_MAX or (has_long_work() and _is_list(store, request)):
            store.counters.ranges += 1
            return self._long_read(request)
        work_before = store.work
        try:
            response = requests.range_inline(store, request, self._header_at(store.revision))
        except WireError:
            self._failed_s.observe(monotonic_s() - started_s)
            raise
        self.charge(store.work - work_before)
        if response is None:
            return self._long_read(request)
        took_s = monotonic_s() - started_s
        self._ranges_s.observe(took_s)
        if took_s > self._slow.limit_s:
            self._slow.read(took_s, request, response)
        return response

    def txn(self, request: TxnRequest) -> bytes | LongRead:
        started_s, work_before = monotonic_s(), self._store.work
        try:
            waits = self.is_busy or (has_long_work() and _has_list(self._store, request))
            response = None if waits else self._txn_inline(request)
        finally:
            self.charge(self._store.work - work_before)
        if response is None:
            return self._long_read(request)
        took_s = monotonic_s() - started_s
        if took_s > self._slow.limit_s:
            self._slow.read(took_s, request, response)
        return response

    def _txn_inline(self, request: TxnRequest) -> bytes | None:
        """Return the encoded response, or None if it is too much work and needs a long read."""
        store = self._store
        if _reads_few_single_keys(request):
            try:
                return self._read_txn(request)
            except AnswerTooLargeError:
                return None
        body = txn_inline(store, request)
        return None if body is None else self._header_at(store.revision) + body

    def _long_read(self, request: Any) -> LongRead:
        store = self._store
        return LongRead(
            self._long_reads,
            request,
            lambda streamed: (self._header_at(store.revision), _steps(store, request, streamed)),
            None if self._auth.enabled else self._check_auth_is_disabled,
        )

    def _check_auth_is_disabled(self) -> None:
        """Deny a read that was queued without authorization, if auth was enabled since."""
        if self._auth.enabled:
            raise UserEmptyError


def _is_list(store: Store, request: RangeRequest) -> bool:
    """Return whether a range may visit many keys. In the past, it also visits the later changes."""
    if not request.range_end:
        return False
    if 0 < request.revision < store.revision:
        return True
    return not request.count_only and range_keys(store, request) > SHORT_RANGE_KEYS_MAX


def _has_list(store: Store, request: TxnRequest) -> bool:
    compared = [RangeRequest(key=one.key, range_end=one.range_end) for one in request.compare]
    ranges = [operation.request_range for operation in (*request.success, *request.failure)]
    return any(_is_list(store, one) for one in (*compared, *ranges))


def _steps(store: Store, request: Any, streamed: bool) -> Steps:
    if isinstance(request, TxnRequest):
        return long_txn(store, request, streamed=streamed)
    return long_range(store, request, streamed=streamed)


def _reads_few_single_keys(request: TxnRequest) -> bool:
    compares, success, failure = request.compare, request.success, request.failure
    return (
        len(compares) + max(len(success), len(failure)) <= SINGLE_KEYS_MAX
        and not any(compare.range_end for compare in compares)
        and not any(operation.request_range.range_end for operation in (*success, *failure))
    )
