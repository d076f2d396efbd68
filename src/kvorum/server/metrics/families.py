"""A member's metric families: the union of `etcd_*` in stock 3.4 to 3.6, and `kvorum_*`.

Names, types, labels and buckets are a contract with dashboards and alert rules.
`tests/interop/test_metrics_superset.py` compares them with stock's.

Source: docs/facts/client.md, "Metrics"; `/metrics` of 3.4.23 and 3.5.1.
"""

from kvorum.base.histogram import SECONDS, SHORT_SECONDS, doubling
from kvorum.server.interfaces.metrics import Family, counter, gauge, histogram

ROUND_TRIP_SECONDS = doubling(0.0001, 16)
LONG_SECONDS = doubling(0.1, 13)
"""Buckets for defragmentation."""
SNAPSHOT_SECONDS = doubling(0.01, 17)
HASH_SECONDS = doubling(0.01, 15)
TRANSFER_SECONDS = doubling(0.1, 10)
STALL_SECONDS = doubling(0.1, 10)
TTL_SECONDS = doubling(1.0, 24)
COMPACTION_PAUSE_MS = doubling(1.0, 13)
COMPACTION_TOTAL_MS = doubling(100.0, 14)
INDEX_PAUSE_MS = doubling(0.5, 14)

SERVER: tuple[Family, ...] = (
    gauge("etcd_cluster_version", "Always 1; the label is the cluster version.", "cluster_version"),
    gauge(
        "etcd_server_version", "Always 1; the label is the emulated etcd version.", "server_version"
    ),
    gauge(
        "etcd_server_go_version",
        "Always 1; the label is the Python version.",
        "server_go_version",
    ),
    gauge("kvorum_server_compiled", "1 in the compiled build, 0 in pure Python."),
    gauge("kvorum_server_force_new_cluster", "1 if it runs with --force-new-cluster, else 0."),
    gauge("kvorum_server_v2_data_seen", "1 if the cluster has v2 data that it lacks, else 0."),
    gauge("etcd_server_id", "Always 1; the label is the member ID in hex.", "server_id"),
    gauge(
        "etcd_server_feature_enabled", "1 if the feature gate is enabled, else 0.", "name", "stage"
    ),
    gauge("etcd_server_has_leader", "1 if the cluster has a leader, else 0."),
    gauge("etcd_server_is_leader", "1 if this member is the leader, else 0."),
    gauge("etcd_server_is_learner", "1 if this member is a learner, else 0."),
    counter("etcd_server_leader_changes_seen_total", "Leader changes seen."),
    gauge("etcd_server_proposals_committed_total", "Raft commit index."),
    gauge("etcd_server_proposals_applied_total", "Raft applied index."),
    gauge("etcd_server_proposals_pending", "Proposals of this member not yet applied."),
    counter("etcd_server_proposals_failed_total", "Proposals dropped by Raft or timed out."),
    counter("etcd_server_slow_apply_total", "Applies and reads over --warning-apply-duration."),
    counter("etcd_server_slow_read_indexes_total", "ReadIndex requests that timed out."),
    counter("etcd_server_read_indexes_failed_total", "ReadIndex requests that found no leader."),
    counter("etcd_server_heartbeat_send_failures_total", "Heartbeats sent too late."),
    counter("etcd_server_health_success", "Successful /health checks."),
    counter("etcd_server_health_failures", "Failed /health checks."),
    gauge("etcd_server_healthcheck", "1 if the health check last passed, else 0.", "name", "type"),
    counter(
        "etcd_server_healthchecks_total", "Health checks, by result.", "name", "status", "type"
    ),
    counter(
        "etcd_server_learner_promote_successes", "Successful learner promotions, on the leader."
    ),
    counter("etcd_server_learner_promote_failures", "Failed learner promotions.", "Reason"),
    gauge(
        "etcd_server_snapshot_apply_in_progress_total", "1 while a leader's snapshot is applied."
    ),
    gauge("etcd_server_quota_backend_bytes", "Backend quota in bytes."),
    histogram(
        "etcd_server_apply_duration_seconds",
        SHORT_SECONDS,
        "Latency of applying Raft entries.",
        "op",
        "success",
        "version",
    ),
    histogram(
        "kvorum_event_loop_stall_seconds",
        STALL_SECONDS,
        "Duration of event loop stalls, by the code that blocked it.",
        "by",
    ),
    histogram(
        "etcd_server_range_duration_seconds",
        SHORT_SECONDS,
        "Latency of range reads.",
        "success",
    ),
    counter(
        "etcd_server_client_requests_total",
        "Client requests, by the client's API version.",
        "client_api_version",
        "type",
    ),
    gauge("etcd_debugging_auth_revision", "Auth store revision."),
    counter(
        "kvorum_auth_strict_denials_total",
        "Committed transactions that this member denied, and that an unpatched member applies.",
    ),
    gauge(
        "etcd_debugging_server_alarms",
        "1 for each active alarm.",
        "alarm_type",
        "server_id",
    ),
)

LEASES: tuple[Family, ...] = (
    counter("etcd_debugging_lease_granted_total", "Leases granted."),
    counter("etcd_debugging_lease_renewed_total", "Leases renewed, on the leader."),
    counter("etcd_debugging_lease_revoked_total", "Leases revoked."),
    histogram("etcd_debugging_lease_ttl_total", TTL_SECONDS, "TTLs of granted leases."),
    counter("etcd_debugging_server_lease_expired_total", "Leases expired."),
)

_KEYS_COUNTED = (
    ("put", "Puts."),
    ("delete", "Deletes."),
    ("range", "Range reads."),
    ("txn", "Transactions of more than one operation."),
)

MVCC: tuple[Family, ...] = (
    *(counter(f"etcd_mvcc_{name}_total", text) for name, text in _KEYS_COUNTED),
    *(counter(f"etcd_debugging_mvcc_{name}_total", text) for name, text in _KEYS_COUNTED),
    gauge("etcd_debugging_mvcc_keys_total", "Live keys."),
    gauge("etcd_debugging_mvcc_total_put_size_in_bytes", "Bytes of keys and values put."),
    gauge("etcd_debugging_mvcc_current_revision", "Current revision."),
    gauge("etcd_debugging_mvcc_compact_revision", "Compaction revision; -1: never compacted."),
    counter("etcd_debugging_mvcc_db_compaction_keys_total", "Key revisions removed by compaction."),
    gauge("etcd_debugging_mvcc_db_compaction_last", "Unix time of the last compaction."),
    histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        COMPACTION_PAUSE_MS,
        "Event loop pause of each compaction step.",
    ),
    histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        COMPACTION_TOTAL_MS,
        "Total duration of compactions.",
    ),
    histogram(
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        INDEX_PAUSE_MS,
        "Event loop pause at the start of a compaction.",
    ),
    counter("etcd_debugging_mvcc_events_total", "Events sent, once for each watcher."),
    gauge("etcd_debugging_mvcc_pending_events_total", "Revisions pending for slow watchers."),
    gauge("etcd_debugging_mvcc_slow_watcher_total", "Slow (unsynced or stalled) watchers."),
    gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams."),
    gauge("etcd_debugging_mvcc_watcher_total", "Watchers."),
    gauge("etcd_mvcc_db_open_read_transactions", "Open backend read transactions."),
    gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the database file."),
    gauge("etcd_debugging_mvcc_db_total_size_in_bytes", "Size of the database file."),
    gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the database pages in use."),
    histogram("etcd_mvcc_hash_duration_seconds", HASH_SECONDS, "Latency of Hash."),
    histogram("etcd_mvcc_hash_rev_duration_seconds", HASH_SECONDS, "Latency of HashKV."),
)

DISK: tuple[Family, ...] = (
    histogram("etcd_disk_wal_fsync_duration_seconds", SECONDS, "Latency of WAL fsync."),
    histogram("etcd_disk_wal_write_duration_seconds", SECONDS, "Latency of WAL writes."),
    gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the WAL."),
    histogram("etcd_disk_backend_commit_duration_seconds", SECONDS, "Latency of backend commits."),
    histogram(
        "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
        SECONDS,
        "Always empty: pages are rebalanced in the spill phase.",
    ),
    histogram(
        "etcd_debugging_disk_backend_commit_spill_duration_seconds",
        SECONDS,
        "Latency of the commit phase that puts rows into pages.",
    ),
    histogram(
        "etcd_debugging_disk_backend_commit_write_duration_seconds",
        SECONDS,
        "Latency of the commit phase that writes and fsyncs pages.",
    ),
    histogram(
        "etcd_disk_backend_defrag_duration_seconds", LONG_SECONDS, "Duration of defragmentations."
    ),
    gauge("etcd_disk_defrag_inflight", "1 while a defragmentation runs."),
    histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        SNAPSHOT_SECONDS,
        "Duration of backend snapshots.",
    ),
    histogram(
        "etcd_debugging_snap_save_marshalling_duration_seconds",
        SECONDS,
        "Latency of encoding Raft snapshots.",
    ),
    histogram(
        "etcd_debugging_snap_save_total_duration_seconds",
        SECONDS,
        "Latency of saving Raft snapshots.",
    ),
    histogram("etcd_snap_fsync_duration_seconds", SECONDS, "Latency of Raft snapshot fsync."),
    histogram(
        "etcd_snap_db_fsync_duration_seconds",
        SECONDS,
        "Latency of fsync of databases received from the leader.",
    ),
    histogram(
        "etcd_snap_db_save_total_duration_seconds",
        TRANSFER_SECONDS,
        "Latency of saving databases received from the leader.",
    ),
)

NETWORK: tuple[Family, ...] = (
    counter("etcd_network_client_grpc_received_bytes_total", "Bytes received from gRPC clients."),
    counter("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to gRPC clients."),
    gauge("etcd_network_active_peers", "1 if the peer connection is active.", "Local", "Remote"),
    gauge("etcd_network_known_peers", "1 for each known peer.", "Local", "Remote"),
    counter("etcd_network_disconnected_peers_total", "Peer disconnections.", "Local", "Remote"),
    counter("etcd_network_peer_received_bytes_total", "Bytes received from a peer.", "From"),
    counter("etcd_network_peer_received_failures_total", "Receive failures, by peer.", "From"),
    counter("etcd_network_peer_sent_bytes_total", "Bytes sent to a peer.", "To"),
    counter("etcd_network_peer_sent_failures_total", "Send failures, by peer.", "To"),
    histogram(
        "etcd_network_peer_round_trip_time_seconds",
        ROUND_TRIP_SECONDS,
        "Round-trip time to a peer.",
        "To",
    ),
    counter("etcd_network_snapshot_receive_failures", "Failed snapshot receives.", "From"),
    gauge("etcd_network_snapshot_receive_inflights_total", "Snapshot receives in flight.", "From"),
    counter("etcd_network_snapshot_receive_success", "Snapshots received.", "From"),
    histogram(
        "etcd_network_snapshot_receive_total_duration_seconds",
        TRANSFER_SECONDS,
        "Duration of snapshot receives.",
        "From",
    ),
    counter("etcd_network_snapshot_send_failures", "Failed snapshot sends.", "To"),
    gauge("etcd_network_snapshot_send_inflights_total", "Snapshot sends in flight.", "To"),
    counter("etcd_network_snapshot_send_success", "Snapshots sent.", "To"),
    histogram(
        "etcd_network_snapshot_send_total_duration_seconds",
        TRANSFER_SECONDS,
        "Duration of snapshot sends.",
        "To",
    ),
)

ABSENT: tuple[Family, ...] = (
    counter("etcd_debugging_store_expires_total", "Always 0: there is no v2 store."),
    counter("etcd_debugging_store_reads_total", "Always 0: there is no v2 store.", "action"),
    counter("etcd_debugging_store_reads_failed_total", "There is no v2 store.", "action"),
    counter("etcd_debugging_store_writes_total", "Always 0: there is no v2 store.", "action"),
    counter("etcd_debugging_store_writes_failed_total", "There is no v2 store.", "action"),
    counter("etcd_debugging_store_watch_requests_total", "Always 0: there is no v2 store."),
    gauge("etcd_debugging_store_watchers", "Always 0: there is no v2 store."),
    counter(
        "etcd_network_server_stream_failures_total",
        "Never counted: see grpc_server_handled_total for failed streams.",
        "API",
        "Type",
    ),
    gauge("etcd_grpc_proxy_cache_hits_total", "Cache hits of a grpc-proxy."),
    gauge("etcd_grpc_proxy_cache_keys_total", "Responses cached by a grpc-proxy."),
    gauge("etcd_grpc_proxy_cache_misses_total", "Cache misses of a grpc-proxy."),
    counter("etcd_grpc_proxy_events_coalescing_total", "Events coalesced by a grpc-proxy."),
    gauge("etcd_grpc_proxy_watchers_coalescing_total", "Watchers coalesced by a grpc-proxy."),
)
"""Metrics of components that a member lacks: always 0, but exported because stock does.

`etcd grpc-proxy` reports real values for its own.
"""

TLS: tuple[Family, ...] = (
    gauge(
        "kvorum_certificate_expiration_timestamp_seconds",
        "Unix time at which a certificate in use expires.",
        "common_name",
        "path",
    ),
    gauge(
        "kvorum_tls_reload_failed",
        "1 while a changed certificate, CA or CRL file cannot be loaded.",
        "path",
    ),
    gauge(
        "kvorum_tls_certificate_revoked",
        "1 while the member's CRL revokes a certificate that the member itself uses.",
        "path",
    ),
    gauge(
        "kvorum_tls_peer_name_missing",
        "1 for each allowed name, while a changed peer certificate is not loaded for lack of one.",
        "name",
        "path",
    ),
    gauge(
        "kvorum_tls_peer_url_unchecked",
        "1 for each http peer URL of a member that was told to check peer certificates.",
        "url",
    ),
)
"""Kvorum only: see `embed.tls`."""

LONG_READS: tuple[Family, ...] = (
    gauge("kvorum_long_reads_pending", "Large reads queued or running."),
    gauge("kvorum_long_reads_buffered_bytes", "Unsent response bytes of large reads."),
    counter(
        "kvorum_long_reads_rejected_total", "Large reads rejected, or cancelled while sending."
    ),
)
"""Kvorum only: see `server.scheduling.long_reads`."""

SPACE: tuple[Family, ...] = (
    gauge(
        "kvorum_db_hours_until_full",
        "Forecast of the hours until the database reaches its quota; +Inf if it is not growing.",
    ),
)
"""Kvorum only: see `server.maintenance.quota_forecast`."""

SCRUB: tuple[Family, ...] = (
    gauge("kvorum_db_damaged", "1 from when damage in the database is met until it is gone."),
    gauge("kvorum_db_repairing", "1 while a damaged member takes a peer's database unhindered."),
    gauge(
        "kvorum_db_last_repair_timestamp_seconds",
        "Unix time at which the member last replaced its damaged database; 0 if it never has.",
        "path",
    ),
    gauge(
        "kvorum_db_leaves_without_checksums",
        "Leaf pages that another program wrote, and that have no checksums yet.",
    ),
    gauge(
        "kvorum_db_last_scrub_timestamp_seconds",
        "Unix time at which the last scrub of the database ended; 0 before the first.",
    ),
)
"""Kvorum only: see `server.maintenance.scrubber` and `embed.repair`."""

MEMBER_FAMILIES: tuple[Family, ...] = (
    *SERVER,
    *LEASES,
    *MVCC,
    *DISK,
    *NETWORK,
    *ABSENT,
    *LONG_READS,
    *SPACE,
    *SCRUB,
    *TLS,
)
