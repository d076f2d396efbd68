"""Checks that nothing grows or waits without limit: logs, files and queues."""

import contextlib
from collections.abc import Iterator
from math import inf
from typing import Any

from kvorum.server.replication import core_config, retention
from tests.simulation.world.machine import Machine
lazy from tests.simulation.cluster import Simulation

INTERVAL_S = 1.0
GRACE_S = 5
"""What a member without faults may take for a Raft snapshot, or to notice a deadline."""
RELEASE_S = 30.0
"""How long the log is retained after a snapshot was sent. Source: etcd."""
ENTRY_BYTES_MIN = 200


class MemberBounds:
    """Watches one process of a member."""

    def __init__(self, sim: Simulation, machine: Machine) -> None:
        self._kernel, self._machine = sim.kernel, machine
        self._process, self._server = machine.process, machine.server
        self._applied: list[tuple[float, int]] = []
        """Samples since its last fault."""
        self._transfers: list[list[float]] = []
        """The start of each snapshot transfer, and the end of its claim on the log.

        The end is on the member's monotonic clock, which stands still during a suspend.
        """
        self._database_bytes = 0
        self._compaction: tuple[object, ...] = ()
        """The running compaction and its steps, one round ago."""
        self._start_index = self._server.state.applied.index
        self._retaining_log = self._server.raft_api.retaining_log
        self._server.raft_api.retaining_log = self._transfer
        self._start_node, self._server.node.start = self._server.node.start, self._start

    def _start(self, **options: Any) -> None:
        """Begin after the initial corruption check, which waits for peers."""
        self._start_node(**options)
        self._kernel.after(INTERVAL_S, self._round)

    @contextlib.contextmanager
    def _transfer(self, index: int) -> Iterator[None]:
        is_kept = self._server.node.raw.raft.log.first_index() <= index + 1
        self._kernel.check(is_kept, "late hold", lambda: f"{self._machine} has compacted {index}")
        claim, release_s = [self._kernel.now, inf], 0.0
        self._transfers.append(claim)
        try:
            with self._retaining_log(index):
                yield
            release_s = min(RELEASE_S, retention.RELEASE_DELAY_S)
        finally:
            claim[1] = self._process.monotonic() + release_s

    def _round(self) -> None:
        server, now_s = self._server, self._kernel.now
        if not self._process.is_alive or server.stopping.is_set() or server.failed.done():
            return
        self._kernel.after(INTERVAL_S, self._round)
        self._database_bytes = max(self._database_bytes, server.state.backend.size())
        # The last round of a defragmentation pauses commits, and Raft snapshots wait for those.
        if now_s <= self._machine.troubled_until_s or server.state.backend.is_holding:
            self._applied.clear()
        self._applied.append((now_s, server.state.applied.index))
        self._check_compaction()
        if len(self._applied) > GRACE_S:
            self._check_queues()
            # A snapshot that was due before a restart waits for the next entry, as in stock.
            if self._applied_at(now_s - GRACE_S) > self._start_index:
                self._check_log()
                self._check_files()

    def _applied_at(self, time_s: float) -> int:
        return next((index for at_s, index in reversed(self._applied) if at_s <= time_s), 0)

    def _check(self, is_within: bool, subject: str) -> None:
        self._kernel.check(is_within, "unbounded", lambda: f"{self._machine}: {subject}")

    def _check_compaction(self) -> None:
        state, before = self._server.state, self._compaction
        store, self._compaction = state.store, ()
        awaits_disk = state.compaction_pace.awaits_commit and not state.backend.is_settled
        may_run = not (store.pins or awaits_disk or state.backend.is_rewriting)
        if store.compactions and may_run and len(self._applied) > 1:
            self._compaction = store.compactions[0], sum(store.counters.compaction_pauses_ms.counts)
            self._check(self._compaction != before, "a compaction makes no progress")

    def _check_log(self) -> None:
        server, since_s = self._server, self._kernel.now - GRACE_S
        kept = server.options.snapshot_count + server.options.snapshot_catchup_entries
        first = server.node._storage.first_index()
        released_s = self._process.monotonic() - GRACE_S * self._process.rate
        self._transfers = [claim for claim in self._transfers if claim[1] > released_s]
        claimed_s = min([since_s, *(start_s - GRACE_S for start_s, _ in self._transfers)])
        self._check(first >= self._applied_at(claimed_s) - kept, f"the Raft log starts at {first}")
        room = max(retention.GROWTH_BYTES_MIN, self._database_bytes) // ENTRY_BYTES_MIN
        is_within = first >= self._applied_at(since_s - GRACE_S) - kept - room
        self._check(is_within, f"transfers retain the Raft log from {first}")

    def _check_files(self) -> None:
        options, applied = self._server.options, self._applied_at(self._kernel.now - GRACE_S)
        snapshots = [int(path.stem[17:], 16) for path in options.snap_path.glob("0*.snap")]
        newest = max(snapshots, default=0)
        self._check(newest >= applied - options.snapshot_count, f"the last snapshot is at {newest}")
        # Files of the last GRACE_S do not count: their purge may be pending.
        old = sum(index <= applied for index in snapshots)
        self._check(old <= options.max_snapshots + 1, f"{old} Raft snapshot files")
        segments = [int(path.stem[17:], 16) for path in options.wal_path.glob("*.wal")]
        stale = sum(index < applied - options.snapshot_count for index in segments) - 1
        self._check(stale <= options.max_wals, f"{stale} WAL segments before the last snapshot")

    def _check_queues(self) -> None:
        server, late_s = self._server, self._process.monotonic() - GRACE_S
        proposals = server.proposals.pending._by_data.values()
        self._check(all(one.deadline_s > late_s for one in proposals), "a proposal is overdue")
        late_s -= server.options.request_timeout_s
        reads = (*server.reads._waiting, *(read for _, read in server.reads._behind))
        self._check(all(one.requested_s > late_s for one in reads), "a read is overdue")
        for peer in server.node.raw.raft.tracker.progress.values():
            self._check(
                len(peer.inflights) <= core_config.MAX_INFLIGHT_MESSAGES, "appends in flight"
            )
