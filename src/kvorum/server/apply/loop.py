"""Applies committed entries, in order, and answers those who wait for them.

Source: docs/facts/peer.md, "Requests in the log"; docs/facts/disk.md, "Buckets".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

from kvorum.clock import monotonic_s
from kvorum.cluster.member import Member
from kvorum.datadir.stored_state import encode_conf_state
from kvorum.errors import CompactedError, DecodeError, WireError
from kvorum.proto import entries
from kvorum.proto.raftpb import ConfChange, ConfState, Entry, EntryType
from kvorum.raft import ConfChangeError
from kvorum.server.apply.state import State
from kvorum.server.interfaces.proposal import Proposal, end_all
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.metrics.slow import SlowRequests
from kvorum.server.replication.proposals import Proposals
from kvorum.server.replication.snapshot_trigger import Snapshotter
from kvorum.storage import Backend, CommitFailedError
from kvorum.storage.buckets import CONF_STATE, CONSISTENT_INDEX, META, TERM

_NORMAL: Final[int] = EntryType.NORMAL


class ApplyLoop:
    """Gets every committed entry once.

    Args:
        state: what the entries change, and where the consistent index goes.
        proposals: know who waits for an entry.
        snapshotter: told how far the log has been applied.
        conf_changed: takes a configuration change into the core, and tells the result.
        conf_applied: told of each change, how the member was before, and why it was refused, if it
            was.
        counters: how long entries took.
        slow: told of those that took too long.
    """

    def __init__(
        self,
        state: State,
        proposals: Proposals,
        snapshotter: Snapshotter,
        *,
        conf_changed: Callable[[ConfChange], ConfState],
        conf_applied: Callable[[ConfChange, Member | None, Exception | None], None],
        counters: MemberCounters,
        slow: SlowRequests,
    ) -> None:
        self._applier = state.applier
        self._cluster = state.cluster
        self._backend = state.backend
        self._proposals = proposals
        self._snapshotter = snapshotter
        self._conf_changed = conf_changed
        self._conf_applied = conf_applied
        self._counters = counters
        self._slow = slow
        self._loop = asyncio.get_running_loop()
        self._term = 0
        """Of the last entry that was applied. It never falls."""
        self._in_batch = False
        """A batch is applied in part. The database must not be committed then."""
        state.backend.before_commit = self._before_commit

    def apply(self, batch: list[Entry]) -> None:
        """Apply a batch. The hot path of a write: what is checked here is checked once a batch."""
        proposals = self._proposals
        pop = proposals.pending.pop
        applied, limit_s = self._counters.applied, self._slow.limit_s
        first, last = batch[0], batch[-1]
        # Each entry once, in order, none left out: or this member's data is not the others'.
        assert first.index == proposals.applied_index + 1, (first, proposals.applied_index)
        assert last.index - first.index == len(batch) - 1, (first, last, len(batch))
        assert last.term >= self._term, (last, self._term)
        self._in_batch = True
        answered: list[Proposal] = []
        if first is not last:
            # On a turn of its own: messages to other members leave first, and whoever waits is
            # told even when a later entry breaks this off.
            self._loop.call_soon(end_all, answered)
        now_s = monotonic_s()  # the end of one entry is the beginning of the next
        for entry in proposals.applying(batch):
            data = entry.data
            if entry.type != _NORMAL:
                self._apply_conf_change(entry)
                now_s = monotonic_s()
            elif data:
                # The entry's bytes are the key: the request is at hand, parsed, if it came here.
                pending = pop(data, None)
                if pending is None or pending.is_over:
                    now_s = self._apply_foreign(data, now_s)
                    continue
                request, begun_s = pending.request, now_s
                try:
                    pending.response = response = pending.method(request)
                except WireError as error:
                    now_s = self._refused(data, request, error, begun_s)
                    # With its traceback it would know this batch, and keep it all in memory.
                    pending.error = error.with_traceback(None)
                else:
                    now_s = monotonic_s()
                    applied[request.__class__].observe(now_s - begun_s)
                    if now_s - begun_s > limit_s:
                        self._slow.applied(now_s - begun_s, data, response)
                answered.append(pending)
        if self._term != last.term:
            self._begin_term(last.term)
        proposals.note_applied(last.index)
        self._in_batch = False
        if first is last:
            end_all(answered)
        # Before the commit: the transaction that covers this batch is then the snapshot's.
        self._snapshotter.applied(last.index)
        self._backend.maybe_commit_nowait()

    def restored(self, term: int) -> None:
        """A leader's snapshot has taken the place of the state; its last entry is of `term`."""
        self._begin_term(term)

    def _begin_term(self, term: int) -> None:
        self._term = term
        self._proposals.note_term(term)

    def _apply_foreign(self, data: bytes, begun_s: float) -> float:
        """Apply an entry that nobody here waits for: another member's, or one of ours given up.

        Returns:
            The time when that was done.
        """
        try:
            method, request = self._applier.method(entries.decode(data))
        except DecodeError as error:
            # Other members may have made the write: the member ends rather than go on without it.
            advice = "run the etcd that wrote it on this member's data, which may be sound"
            raise DecodeError(f"{error}; {advice}") from error
        try:
            response = method(request)
        except WireError as refusal:
            # It was refused when it was first applied, too.
            return self._refused(data, request, refusal, begun_s)
        now_s = monotonic_s()
        self._counters.applied[request.__class__].observe(now_s - begun_s)
        if now_s - begun_s > self._slow.limit_s:
            self._slow.applied(now_s - begun_s, data, response)
        return now_s

    def _refused(self, data: bytes, request: Any, error: WireError, begun_s: float) -> float:
        """Count a request that an error was the answer to. Returns the time now."""
        now_s = monotonic_s()
        counters = self._counters
        # To find the revisions gone already is what a compaction wanted. Source: 3.5.
        times = counters.applied if isinstance(error, CompactedError) else counters.refused
        times[request.__class__].observe(now_s - begun_s)
        if now_s - begun_s > self._slow.limit_s:
            self._slow.applied(now_s - begun_s, data, error)
        return now_s

    def _apply_conf_change(self, entry: Entry) -> None:
        change = ConfChange.decode(entry.data or b"")
        before = self._cluster.member(change.node_id)
        refusal: Exception | None = None
        try:
            self._cluster.validate(change)
            state = self._conf_changed(change)
        except (WireError, DecodeError, ConfChangeError) as error:
            # On every member alike. Raft has to go through it all the same, as through a no-op.
            refusal = error
            state = self._conf_changed(ConfChange(change.id, change.type, 0))
        else:
            self._cluster.apply(change)
        self._snapshotter.conf_state = state
        self._backend.put(META, CONF_STATE, encode_conf_state(state))
        self._conf_applied(change, before, refusal)

    def _before_commit(self, backend: Backend) -> None:
        """How far the changes in this transaction go, in the same transaction."""
        if self._in_batch:
            # Apply broke off and the member is ending. A part of a batch, without the index that
            # covers it, would be applied again by the next start.
            raise CommitFailedError("the newest changes are left to the log: apply broke off")
        index = self._proposals.applied_index
        if index:
            backend.put(META, CONSISTENT_INDEX, index.to_bytes(8, "big"))
        if self._term:
            backend.put(META, TERM, self._term.to_bytes(8, "big"))
        self._snapshotter.sealing(index, self._term, self._cluster)
