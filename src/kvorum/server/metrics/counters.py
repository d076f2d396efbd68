"""The server's own counters and histograms: plain attributes, updated in place.

The store, lessor, WAL and backend keep theirs themselves. `api.metrics` collects them all.
"""

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Any

from kvorum.base.histogram import SECONDS, SHORT_SECONDS, Histogram
from kvorum.server.interfaces.metrics import Values
from kvorum.server.metrics.families import (
    HASH_SECONDS,
    LONG_SECONDS,
    SNAPSHOT_SECONDS,
    STALL_SECONDS,
    TRANSFER_SECONDS,
)


class ApplyTimes(dict[Any, Histogram]):
    """Apply latency histograms, by request class. A lookup takes 30 ns."""

    def __missing__(self, kind: Any) -> Histogram:
        histogram = self[kind] = Histogram(SHORT_SECONDS)
        return histogram


class MemberCounters:
    """One member's counters and histograms since the process started."""

    __slots__ = (
        "applied",
        "db_snapshot_s",
        "defrag_s",
        "defrags_in_flight",
        "hash_kv_s",
        "hash_s",
        "heartbeat_send_failures",
        "last_leader",
        "leader_changes",
        "loop_stalls_s",
        "promote_failures",
        "promote_successes",
        "ranges_failed_s",
        "ranges_s",
        "reads_failed",
        "refused",
        "slow_applies",
        "slow_reads",
        "snap_db_fsync_s",
        "snap_db_save_s",
        "snapshots_being_applied",
        "sources",
    )

    def __init__(self) -> None:
        self.leader_changes = 0
        self.last_leader = 0
        self.slow_applies = 0
        """Applies and reads that took longer than `ServerOptions.warning_apply_duration_s`."""
        self.slow_reads = 0
        """ReadIndex requests that timed out."""
        self.reads_failed = 0
        """Reads that found no leader."""
        self.heartbeat_send_failures = 0
        self.promote_successes = 0
        self.promote_failures: dict[str, int] = {}
        """By reason."""
        self.snapshots_being_applied = 0
        self.defrags_in_flight = 0
        self.applied = ApplyTimes()
        self.refused = ApplyTimes()
        """Apply latency of rejected requests."""
        self.ranges_s = Histogram(SHORT_SECONDS)
        self.ranges_failed_s = Histogram(SHORT_SECONDS)
        self.hash_s = Histogram(HASH_SECONDS)
        self.hash_kv_s = Histogram(HASH_SECONDS)
        self.defrag_s = Histogram(LONG_SECONDS)
        self.db_snapshot_s = Histogram(SNAPSHOT_SECONDS)
        self.snap_db_fsync_s = Histogram(SECONDS)
        self.snap_db_save_s = Histogram(TRANSFER_SECONDS)
        self.loop_stalls_s: defaultdict[str, Histogram] = defaultdict(
            partial(Histogram, STALL_SECONDS),
            unseen=Histogram(STALL_SECONDS),  # so that an alert has a series before the first stall
        )
        """Event loop stalls, by source; see `server.replication.heartbeat_thread`."""
        self.sources: list[Callable[[], Values]] = []
        """Further collectors, called at each scrape."""

    def note_leader(self, leader: int) -> None:
        """Record the current leader (0: none) and count changes."""
        if leader and leader != self.last_leader:
            self.leader_changes += 1
        self.last_leader = leader
