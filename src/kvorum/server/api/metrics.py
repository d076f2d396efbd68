"""Collects a member's metrics at scrape time, so that requests pay nothing for it.

One collection takes about 50 µs, mostly to count the database pages in use.
"""

import sys
from typing import Any, Final

from kvorum.cluster.ids import hex_id
from kvorum.proto.alarms import alarm_name
from kvorum.proto.etcdserver_pb2 import Request as V2Request
from kvorum.raft import core
from kvorum.server.apply.state import State
from kvorum.server.bootstrap import OpenedMember
from kvorum.server.interfaces.metrics import Labelled, Value, Values
from kvorum.server.maintenance.lease_expiry import LeaseManager
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.metrics.families import ABSENT
from kvorum.server.options import ServerOptions
from kvorum.server.replication.node import Node
from kvorum.server.replication.proposals import Proposals
from kvorum.server.replication.read_index import Reads

IS_COMPILED: Final = not str(core.__file__).endswith(".py")


class MetricsCollector:
    """Collects one member's values for `families.MEMBER_FAMILIES`."""

    def __init__(
        self,
        options: ServerOptions,
        opened: OpenedMember,
        state: State,
        node: Node,
        proposals: Proposals,
        reads: Reads,
        leases: LeaseManager,
        counters: MemberCounters,
    ) -> None:
        self._options = options
        self._wal_metrics = opened.wal.metrics
        self._snapshot_metrics = opened.snapshot_files.metrics
        self._state = state
        self._node = node
        self._proposals = proposals
        self._reads = reads
        self._leases = leases
        self._counters = counters

    def collect(self) -> Values:
        values: dict[str, Value | Labelled] = {}
        for part in (
            self._identity,
            self._consensus,
            self._requests,
            self._lease_values,
            self._keys,
            self._watches,
            self._disk,
            _absent,
        ):
            values.update(part())
        for source in self._counters.sources:
            values.update(source())
        return values

    def _identity(self) -> Values:
        options, version = self._options, self._state.cluster.version
        labelled: dict[str, Labelled] = {
            "etcd_cluster_version": {} if version is None else {(version.short,): 1},
            "etcd_server_version": {(str(options.version),): 1},
            "etcd_server_go_version": {(language(),): 1},
            "etcd_server_id": {(hex_id(self._state.member_id),): 1},
            "etcd_debugging_server_alarms": {
                (alarm_name(kind), hex_id(member_id)): 1
                for member_id, kind in self._state.alarms.active()
            },
        }
        return {
            **labelled,
            "kvorum_server_compiled": int(IS_COMPILED),
            "kvorum_server_force_new_cluster": int(options.force_new_cluster),
            "kvorum_server_v2_data_seen": int(self._state.v2.has_marker),
            "etcd_server_quota_backend_bytes": options.quota_bytes,
            "etcd_debugging_auth_revision": self._state.auth.revision,
            "kvorum_auth_strict_denials_total": self._state.strict_denials_count,
        }

    def _consensus(self) -> Values:
        raft, counters, proposals = self._node.raw.raft, self._counters, self._proposals
        return {
            "etcd_server_has_leader": int(raft.lead != 0),
            "etcd_server_is_leader": int(self._node.is_leader()),
            "etcd_server_is_learner": int(raft.is_learner),
            "etcd_server_leader_changes_seen_total": counters.leader_changes,
            "etcd_server_heartbeat_send_failures_total": counters.heartbeat_send_failures,
            "etcd_server_learner_promote_successes": counters.promote_successes,
            "etcd_server_learner_promote_failures": {
                (reason,): count for reason, count in counters.promote_failures.items()
            },
            "etcd_server_proposals_committed_total": raft.log.committed,
            "etcd_server_proposals_applied_total": self._state.applied.index,
            "etcd_server_proposals_pending": len(proposals.pending),
            "etcd_server_proposals_failed_total": proposals.pending.failed,
            "etcd_server_snapshot_apply_in_progress_total": counters.snapshots_being_applied,
        }

    def _requests(self) -> Values:
        counters, long_reads = self._counters, self._reads.long
        applied: Labelled = {
            _apply_labels(kind, success=success): times
            for success, by_kind in (("true", counters.applied), ("false", counters.refused))
            for kind, times in by_kind.items()
        }
        ranges = (("true", counters.ranges_s), ("false", counters.ranges_failed_s))
        return {
            "etcd_server_apply_duration_seconds": applied,
            "etcd_server_range_duration_seconds": {
                (success,): times for success, times in ranges if any(times.counts)
            },
            "etcd_server_slow_apply_total": counters.slow_applies,
            "kvorum_event_loop_stall_seconds": {
                (by,): times for by, times in counters.loop_stalls_s.items()
            },
            "etcd_server_slow_read_indexes_total": counters.slow_reads,
            "etcd_server_read_indexes_failed_total": counters.reads_failed,
            "kvorum_long_reads_pending": len(long_reads),
            "kvorum_long_reads_buffered_bytes": long_reads.held_bytes,
            "kvorum_long_reads_rejected_total": long_reads.refused_total,
        }

    def _lease_values(self) -> Values:
        statistics = self._state.lessor.statistics()
        return {
            "etcd_debugging_lease_granted_total": statistics.granted_total,
            "etcd_debugging_lease_renewed_total": statistics.renewed_total,
            "etcd_debugging_lease_revoked_total": statistics.revoked_total,
            "etcd_debugging_lease_ttl_total": self._state.lessor.ttls_s,
            "etcd_debugging_server_lease_expired_total": self._leases.expired_total,
        }

    def _keys(self) -> Values:
        store, counted = self._state.store, self._state.store.counters
        totals = {
            "put": counted.puts,
            "delete": counted.deletes,
            "range": counted.ranges,
            "txn": counted.txns,
        }
        return {
            **{f"etcd_mvcc_{name}_total": value for name, value in totals.items()},
            **{f"etcd_debugging_mvcc_{name}_total": value for name, value in totals.items()},
            "etcd_debugging_mvcc_keys_total": len(store.index.live),
            "etcd_debugging_mvcc_total_put_size_in_bytes": counted.put_bytes,
            "etcd_debugging_mvcc_current_revision": store.revision,
            "etcd_debugging_mvcc_compact_revision": store.compact_revision,
            "etcd_debugging_mvcc_db_compaction_keys_total": counted.rows_compacted,
            "etcd_debugging_mvcc_db_compaction_last": counted.compacted_unix_s,
            "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds": (
                counted.compaction_pauses_ms
            ),
            "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds": (
                counted.compaction_totals_ms
            ),
            "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds": (
                counted.compaction_index_pauses_ms
            ),
            "etcd_mvcc_hash_duration_seconds": self._counters.hash_s,
            "etcd_mvcc_hash_rev_duration_seconds": self._counters.hash_kv_s,
        }

    def _watches(self) -> Values:
        statistics = self._state.hub.statistics()
        return {
            "etcd_debugging_mvcc_events_total": statistics.events_total,
            "etcd_debugging_mvcc_pending_events_total": self._state.hub.pending_revisions(),
            "etcd_debugging_mvcc_slow_watcher_total": statistics.unsynced + statistics.stalled,
            "etcd_debugging_mvcc_watch_stream_total": statistics.streams,
            "etcd_debugging_mvcc_watcher_total": statistics.watchers,
        }

    def _disk(self) -> Values:
        backend, counters = self._state.backend, self._counters
        log, snapshots, database = self._wal_metrics, self._snapshot_metrics, backend.metrics
        return {
            "etcd_disk_wal_fsync_duration_seconds": log.fsyncs_s,
            "etcd_disk_wal_write_duration_seconds": log.writes_s,
            "etcd_disk_wal_write_bytes_total": log.bytes_written,
            "etcd_disk_backend_commit_duration_seconds": database.commits_s,
            "etcd_debugging_disk_backend_commit_rebalance_duration_seconds": database.rebalances_s,
            "etcd_debugging_disk_backend_commit_spill_duration_seconds": database.spills_s,
            "etcd_debugging_disk_backend_commit_write_duration_seconds": database.writes_s,
            "etcd_mvcc_db_open_read_transactions": backend.open_readers(),
            "etcd_mvcc_db_total_size_in_bytes": backend.size(),
            "etcd_debugging_mvcc_db_total_size_in_bytes": backend.size(),
            "etcd_mvcc_db_total_size_in_use_in_bytes": backend.size_in_use(),
            "etcd_disk_backend_defrag_duration_seconds": counters.defrag_s,
            "etcd_disk_defrag_inflight": counters.defrags_in_flight,
            "etcd_disk_backend_snapshot_duration_seconds": counters.db_snapshot_s,
            "etcd_debugging_snap_save_marshalling_duration_seconds": snapshots.encodings_s,
            "etcd_debugging_snap_save_total_duration_seconds": snapshots.saves_s,
            "etcd_snap_fsync_duration_seconds": snapshots.fsyncs_s,
            "etcd_snap_db_fsync_duration_seconds": counters.snap_db_fsync_s,
            "etcd_snap_db_save_total_duration_seconds": counters.snap_db_save_s,
        }


def language() -> str:
    """Return the Python version, for the label in which etcd reports its Go version."""
    return f"python{sys.version.split()[0]}"


def _apply_labels(kind: Any, *, success: str) -> tuple[str, str, str]:
    """Return the labels `op`, `success` and `version` of a request class. Source: 3.5.1."""
    if kind is V2Request:
        return "PUT", success, "v2"
    return kind.DESCRIPTOR.name.removesuffix("Request"), success, "v3"


def _absent() -> Values:
    """Return zeros for stock's metrics of components that Kvorum lacks."""
    values: dict[str, Value | Labelled] = {family.name: 0 for family in ABSENT if not family.labels}
    values["etcd_debugging_store_reads_total"] = {("getRecursive",): 0}
    values["etcd_debugging_store_writes_total"] = {("create",): 0, ("set",): 0}
    return values
