"""The apply loop: applies committed entries in order and completes their proposals.

Source: docs/facts/peer.md, "Raft requests"; docs/facts/disk.md, "Buckets".
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from kvorum.cluster.member import Member
from kvorum.datadir.stored_state import encode_conf_state
from kvorum.errors import CompactedError, DecodeError, WireError
from kvorum.proto.raftpb import ConfChange, ConfState, Entry, EntryType
from kvorum.raft import ConfChangeError
from kvorum.runtime.clock import monotonic_s
from kvorum.server.apply.state import State
from kvorum.server.interfaces.proposal import Proposal, end_all
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.metrics.slow import SlowRequests
from kvorum.server.replication.proposals import Proposals
from kvorum.server.replication.snapshot_trigger import SnapshotTrigger
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import CONF_STATE, CONSISTENT_INDEX, META, TERM
from kvorum.storage.committer import CommitFailedError

_NORMAL: Final[int] = EntryType.NORMAL


class ApplyLoop:
    """Applies each committed entry exactly once.

    Args:
        state: the state machine, whose backend stores the consistent index.
        proposals: the waiters of entries.
        snapshotter: notified of the applied index.
        conf_changed: applies a configuration change to the Raft core and returns the result.
        conf_applied: called with each change, the member before it, and the error if it was
            rejected.
        wal_barrier: see `WalWriter.barrier`.
        counters: records apply latency.
    """

    def __init__(
        self,
        state: State,
        proposals: Proposals,
        snapshotter: SnapshotTrigger,
        *,
        conf_changed: Callable[[ConfChange], ConfState],
        conf_applied: Callable[[ConfChange, Member | None, Exception | None], None],
        wal_barrier: Callable[[], Callable[[], None]],
        counters: MemberCounters,
        slow: SlowRequests,
    ) -> None:
        self._applier = state.applier
        self._cluster = state.cluster
        self._backend = state.backend
        self._applied = state.applied
        self._proposals = proposals
        self._snapshotter = snapshotter
        self._conf_changed = conf_changed
        self._conf_applied = conf_applied
        self._wal_barrier = wal_barrier
        self._counters = counters
        self._slow = slow
        self._loop = asyncio.get_running_loop()
        self._term = 0
        """The term of the last applied entry. It never decreases."""
        self._in_batch = False
        """A batch is partly applied, so the backend must not commit."""
        state.backend.before_commit = self._before_commit

    def apply(self, batch: list[Entry]) -> None:
        """Apply a batch. This is the write hot path: invariants are checked once per batch."""
        progress, pop = self._applied, self._proposals.pending.pop
        latencies, limit_s = self._counters.applied, self._slow.limit_s
        first, last = batch[0], batch[-1]
        # Every entry once, in order, without gaps. Otherwise this member would diverge.
        assert first.index == progress.index + 1, (first, progress.index)
        assert last.index - first.index == len(batch) - 1, (first, last, len(batch))
        assert last.term >= self._term, (last, self._term)
        self._in_batch = True
        completed: list[Proposal] = []
        if first is not last:
            # Complete in a later iteration: peer messages go out first, and waiters are notified
            # even if a later entry raises.
            self._loop.call_soon(end_all, completed)
        now_s = monotonic_s()  # one clock read per entry
        for entry in progress.iterate(batch):
            data = entry.data
            if entry.type != _NORMAL:
                self._apply_conf_change(entry)
                now_s = monotonic_s()
            elif data:
                # A local proposal is found by the entry's bytes, and is already parsed.
                pending = pop(data, None)
                if pending is None or pending.is_done:
                    now_s = self._apply_without_waiter(data, now_s)
                    continue
                request, started_s = pending.request, now_s
                try:
                    pending.response = response = pending.method(request)
                except WireError as error:
                    now_s = self._refused(data, request, error, started_s)
                    # The traceback would keep this whole batch in memory.
                    pending.error = error.with_traceback(None)
                else:
                    now_s = monotonic_s()
                    latencies[request.__class__].observe(now_s - started_s)
                    if now_s - started_s > limit_s:
                        self._slow.applied(now_s - started_s, data, response)
                completed.append(pending)
        if self._term != last.term:
            self._begin_term(last.term)
        progress.advance(last.index)
        # Also if no other row changed: the database must reach every applied index, or a snapshot
        # would end before the Raft log begins.
        self._backend.put(META, CONSISTENT_INDEX, last.index.to_bytes(8, "big"))
        self._in_batch = False
        if first is last:
            end_all(completed)
        # Before the commit, so that this batch's transaction can serve the snapshot.
        self._snapshotter.applied(last.index)
        self._backend.maybe_commit_nowait()

    def restored(self, term: int) -> None:
        """Reset after a leader's snapshot, whose last entry has `term`, replaced the state."""
        self._begin_term(term)

    def _begin_term(self, term: int) -> None:
        self._term = term
        self._proposals.pending.fail_before(term)

    def _apply_without_waiter(self, data: bytes, started_s: float) -> float:
        """Apply an entry without a local waiter: another member's, or an abandoned one.

        Returns:
            The monotonic time at which it finished.
        """
        try:
            method, request = self._applier.entry_method(data)
        except DecodeError as error:
            # Other members may have applied it: stop rather than diverge.
            advice = "run the etcd that wrote it on this member's data, which may be sound"
            raise DecodeError(f"{error}; {advice}") from error
        try:
            response = method(request)
        except WireError as refusal:
            # Rejection is deterministic: every member rejects it.
            return self._refused(data, request, refusal, started_s)
        now_s = monotonic_s()
        self._counters.applied[request.__class__].observe(now_s - started_s)
        if now_s - started_s > self._slow.limit_s:
            self._slow.applied(now_s - started_s, data, response)
        return now_s

    def _refused(self, data: bytes, request: Any, error: WireError, started_s: float) -> float:
        """Record a rejected request and return the monotonic time."""
        now_s = monotonic_s()
        counters = self._counters
        # A compaction of compacted revisions counts as a success. Source: 3.5.
        times = counters.applied if isinstance(error, CompactedError) else counters.refused
        times[request.__class__].observe(now_s - started_s)
        if now_s - started_s > self._slow.limit_s:
            self._slow.applied(now_s - started_s, data, error)
        return now_s

    def _apply_conf_change(self, entry: Entry) -> None:
        change = ConfChange.decode(entry.data or b"")
        before = self._cluster.member(change.node_id)
        refusal: Exception | None = None
        try:
            self._cluster.validate(change)
            state = self._conf_changed(change)
        except (WireError, DecodeError, ConfChangeError) as error:
            # Every member rejects it alike. Raft must still process it, as a no-op.
            refusal = error
            state = self._conf_changed(ConfChange(change.id, change.type, 0))  # 0: no member
        else:
            self._cluster.apply(change)
        self._snapshotter.conf_state = state
        self._backend.put(META, CONF_STATE, encode_conf_state(state))
        self._conf_applied(change, before, refusal)

    def _before_commit(self, backend: Backend) -> None:
        """Check that the transaction ends with an entry, and write that entry's term."""
        if self._in_batch:
            # Apply failed and the member is stopping. A partial batch without its consistent index
            # would be applied twice after a restart.
            raise CommitFailedError("apply failed mid-batch; the WAL has the uncommitted changes")
        # An applied entry may be durable only on other members. If the database got it before the
        # local WAL, a crash would leave a consistent index that no replay can start from.
        backend.commit_after(self._wal_barrier())
        if self._term:
            backend.put(META, TERM, self._term.to_bytes(8, "big"))
        self._snapshotter.sealing(self._applied.index, self._term, self._cluster)
