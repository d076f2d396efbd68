"""What clients may ask of a member about keys.

A write is checked here, before anything is proposed: what is refused here never reaches the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence

from kvorum.mvcc import checks
from kvorum.mvcc import txn as transactions
from kvorum.mvcc.range_stream import RangePieces, check_range_stream
from kvorum.mvcc.reach import check_reach
from kvorum.proto import entries
from kvorum.proto.plain import plain_put
from kvorum.proto.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
)
from kvorum.proto.stand_ins import PlainGet, PlainPut, PlainTxn
from kvorum.server.api.reading import Reading
from kvorum.server.apply.quota import PUT_OVERHEAD_BYTES, put_cost, txn_cost
from kvorum.server.apply.state import State
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.metrics.slow import SlowRequests
from kvorum.server.options import ServerOptions
from kvorum.server.ports.clients import ReadResponse, Response, WatchHandle, WatchSink
from kvorum.server.ports.proposal import Proposal
from kvorum.server.replication.proposals import Ask, Proposals, Propose
from kvorum.server.replication.reads import Reads
from kvorum.server.workers.pool import wait_committed


class KeysApi:
    """The part of `MemberApi` that is `KeyValuePort` and `WatchPort`.

    What a put or a range needs is an attribute of its own: to look it up in its owner would cost
    each request.
    """

    def __init__(
        self,
        options: ServerOptions,
        state: State,
        proposals: Proposals,
        reads: Reads,
        *,
        slow: SlowRequests,
        counters: MemberCounters,
        is_stopping: Callable[[], bool],
    ) -> None:
        self._options = options
        self._state = state
        self._store = state.store
        self._rules = state.store.rules
        self._applier = state.applier
        self._header_at = state.headers.at
        self._has_room = state.quota.has_room
        self._txn_overhead_bytes = PUT_OVERHEAD_BYTES * options.max_txn_ops
        self._propose: Propose = proposals.propose
        self._ask_canonical: Ask = proposals.ask_canonical
        self._ask_all = proposals.ask_all
        self._reads = reads
        self._read = reads.read
        self._reading = Reading(state, reads, slow, counters)
        self._get_now = self._reading.get
        self.get_all = self._reading.get_all
        self._put_alone = state.applier.put_alone
        self._is_stopping = is_stopping
        self.wait_linearizable = reads.wait_linearizable

    def range(self, request: RangeRequest, raw: bytes = b"") -> ReadResponse:
        if isinstance(request, PlainGet):
            return self._read(request.serializable, self._get_now, request)
        checks.check_range(request, self._rules)
        return self._read(request.serializable, self._reading.range, request)

    async def range_stream(self, request: RangeRequest) -> AsyncIterator[bytes]:
        check_range_stream(request, self._rules)
        if not request.serializable:
            await self.wait_linearizable()
        pieces = RangePieces(self._store, request, self._options.max_request_bytes)
        for piece in pieces:
            yield self._header_at(pieces.newest) + piece if pieces.is_last else piece

    def put(self, request: PutRequest, raw: bytes) -> Response:
        if isinstance(request, PlainPut) and self._has_room(PUT_OVERHEAD_BYTES + len(raw)):
            return self._ask_canonical(entries.PUT, raw, self._put_alone, request)
        checks.check_put(request)
        # First what it may cost at most, which is known without a look into it.
        if not (self._has_room(PUT_OVERHEAD_BYTES + len(raw)) or self._has_room(put_cost(request))):
            return self._state.quota.refuse_nowait()
        return self._propose(entries.PUT, raw, self._applier.put, request)

    def put_all(self, raws: Sequence[bytes]) -> list[Proposal]:
        if not self._has_room(sum(map(len, raws)) + PUT_OVERHEAD_BYTES * len(raws)):
            return []
        return self._ask_all(entries.PUT, raws, self._put_alone, plain_put)

    def delete_range(self, request: DeleteRangeRequest, raw: bytes) -> Response:
        checks.check_delete_range(request)
        return self._propose(entries.DELETE_RANGE, raw, self._applier.delete_range, request)

    def txn(self, request: TxnRequest, raw: bytes) -> Response | ReadResponse:
        if isinstance(request, PlainTxn):
            if self._options.max_txn_ops and self._has_room(PUT_OVERHEAD_BYTES + len(raw)):
                return self._ask_canonical(entries.TXN, raw, self._applier.compare_and_put, request)
            request = request.message()
        looks: list[checks.Look] = []
        does = checks.check_txn(request, self._rules, self._options.max_txn_ops, looks)
        if not does:
            serializable = transactions.is_serializable(request)
            return self._read(serializable, self._reading.txn, request)
        if looks:
            self._check_reach(request, looks)
        # First what the largest one may cost at most: no look into it.
        if not self._has_room(self._txn_overhead_bytes + len(raw)):
            cost = txn_cost(request)
            if cost and not self._has_room(cost):
                return self._state.quota.refuse_nowait()
        if does & checks.READS_AT_REVISION:
            return asyncio.ensure_future(self._txn_at_revision(request, raw))
        return self._propose(entries.TXN, raw, self._applier.txn, request)

    def _check_reach(self, request: TxnRequest, looks: Sequence[checks.Look]) -> None:
        check_reach(self._store, looks)

    async def _txn_at_revision(self, request: TxnRequest, raw: bytes) -> bytes:
        """Refuse a transaction that reads what is compacted, or to come, before it is proposed.

        Stock members that find it in the log make its changes all the same.
        """
        await self.wait_linearizable()
        transactions.planned(self._store, request).check(self._store)
        return await self._propose(entries.TXN, raw, self._applier.txn, request)

    def compact(self, request: CompactionRequest, raw: bytes) -> Response:
        if not request.physical:
            return self._propose(entries.COMPACTION, raw, self._applier.compaction, request)
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def resolve() -> None:
            if not done.done():
                done.set_result(None)

        def apply(request: CompactionRequest) -> bytes:
            return self._applier.compaction(request, resolve)

        future = self._propose(entries.COMPACTION, raw, apply, request)
        return asyncio.ensure_future(self._when_removed(future, done))

    async def _when_removed(
        self, response: asyncio.Future[bytes], done: asyncio.Future[None]
    ) -> bytes:
        """The response to a compaction, once the file is without its rows: sizes tell so."""
        result = await response
        await done
        await wait_committed(self._state.backend, self._is_stopping)
        return result

    def new_watch_stream(self, sink: WatchSink) -> WatchHandle:
        return self._state.hub.new_stream(sink)
