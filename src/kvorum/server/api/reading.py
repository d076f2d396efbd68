"""Answers reads from the store as it is now. `Reads` decides when that is new enough."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from kvorum.clock import monotonic_s
from kvorum.errors import AnswerTooLargeError, WireError
from kvorum.mvcc import requests
from kvorum.mvcc.long_reads import Steps, is_long_txn, long_range, long_txn, range_keys
from kvorum.mvcc.store import Store
from kvorum.proto.rpc_pb2 import (
    RangeRequest,
    TxnRequest,
)
from kvorum.proto.stand_ins import PlainGet
from kvorum.server.apply.state import State
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.metrics.slow import SlowRequests
from kvorum.server.ports.long_reads import LongRead
from kvorum.server.replication.reads import Reads


class Reading:
    """Each method returns the encoded response, or a `LongRead` that will make it in steps."""

    def __init__(
        self, state: State, reads: Reads, slow: SlowRequests, counters: MemberCounters
    ) -> None:
        self._store = state.store
        self._headers = state.headers
        self._applier = state.applier
        self._reads = reads
        self._slow = slow
        self._ranges_s = counters.ranges_s
        self._failed_s = counters.ranges_failed_s

    def get(self, request: PlainGet) -> bytes:
        """As `range`, of a request for one key as it is. Hot."""
        store, begun_s = self._store, monotonic_s()
        response = requests.get_alone(store, request.key, self._headers.at(store.revision))
        took_s = monotonic_s() - begun_s
        self._ranges_s.observe(took_s)
        if took_s > self._slow.limit_s:
            self._slow.read(took_s, request, response)
        return response

    def get_all(self, raws: Sequence[bytes]) -> list[bytes]:
        store, begun_s = self._store, monotonic_s()
        if not self._reads.is_new_enough():
            return []
        header = self._headers.at(store.revision)
        responses = [requests.get_alone(store, raw[2 : 2 + raw[1]], header) for raw in raws]
        count = len(raws)
        self._ranges_s.observe_all((monotonic_s() - begun_s) / count, count)
        return responses

    def range(self, request: RangeRequest) -> bytes | LongRead:
        store, begun_s = self._store, monotonic_s()
        try:
            response = requests.range_briefly(store, request, self._headers.at(store.revision))
        except WireError:
            self._failed_s.observe(monotonic_s() - begun_s)
            raise
        if response is None:
            return self._long_read(request, (request,), long_range)
        took_s = monotonic_s() - begun_s
        self._ranges_s.observe(took_s)
        if took_s > self._slow.limit_s:
            self._slow.read(took_s, request, response)
        return response

    def txn(self, request: TxnRequest) -> bytes | LongRead:
        begun_s = monotonic_s()
        try:
            if is_long_txn(self._store, request):
                raise AnswerTooLargeError
            response = self._applier.read_txn(request)
        except AnswerTooLargeError:
            operations = (*request.success, *request.failure)
            ranges = (operation.request_range for operation in operations)
            return self._long_read(request, ranges, long_txn)
        took_s = monotonic_s() - begun_s
        if took_s > self._slow.limit_s:
            self._slow.read(took_s, request, response)
        return response

    def _long_read(
        self, request: Any, ranges: Iterable[RangeRequest], read: Callable[[Store, Any], Steps]
    ) -> LongRead:
        """What tells the client's connection that this read is for `LongReads`."""
        store = self._store
        return LongRead(
            self._reads.long,
            request,
            sum(range_keys(store, one) for one in ranges),
            lambda: (self._headers.at(store.revision), read(store, request)),
        )
