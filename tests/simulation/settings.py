"""What a seed draws before its run: the cluster's size and speed, options and constants."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

from kvorum.http2.frames import Limits
from kvorum.peer.options import PeerLimits, PeerOptions
from kvorum.server.replication.proposal_queue import ProposalLimits

OPTIONS = {
    "snapshot_count": (1, 5, 20, 100, 1_000),
    "snapshot_catchup_entries": (1, 5, 50),
    "max_wals": (1, 5),
    "max_snapshots": (1, 5),
    "backend_batch_interval_s": (0.02, 0.1, 0.1, 0.5),
    "backend_batch_limit": (2, 20, 10_000),
    "compaction_batch_limit": (1, 10, 1_000),
    "compaction_sleep_interval_s": (0.01, 0.1),
    "watch_progress_notify_interval_s": (0.5, 600),
    "pre_vote": (True, True, False),
    "initial_election_tick_advance": (True, False),
    "strict_reconfig_check": (True, False),
    "lease_checkpoint": (True, False),
    "initial_corrupt_check": (True, False),
    "corrupt_check_time_s": (0, 0, 3),
    "compact_hash_check": (True, False),
    "compact_hash_check_time_s": (2,),
    "quota_backend_bytes": (0, 0, 0, 0, 150_000),
    "kvorum_nospace_auto_recovery": (True, False),
    "auto_compaction_retention": ("0", "0", "5s"),
    "downgrade_check_time_s": (0, 1, 1, 5),
    "max_request_bytes": (1_500, 1_500_000, 1_500_000),
    "emulated_version": ("3.5", "3.6", "3.6", "3.7"),
}
FEW_MESSAGES = PeerLimits(stream_bytes_max=2_000, pipeline_count_max=4, pipeline_connections=2)
CONSTANTS = {
    "raft.leader.READS_MAX": (1,),
    "raft.readonly.READS_MAX": (2,),
    "server.replication.heartbeat_thread.STALL_S_MAX": (2.0,),
    "server.replication.proposal_queue.ProposalLimits": (partial(ProposalLimits, count_max=8),),
    "server.replication.snapshot_trigger.TRIM_ENTRIES": (2, 10),
    "server.replication.snapshot_trigger.LAG_ENTRIES_MAX": (0, 20),
    "server.replication.retention.GROWTH_BYTES_MIN": (10_000,),
    "server.replication.node.MAX_INFLIGHT_MESSAGES": (1, 4),
    "server.replication.node.MAX_SIZE_PER_MESSAGE": (1, 500),
    "server.replication.node.APPLY_BYTES_MAX": (1, 500),
    "server.replication.node.READ_RETRY_S": (0.05,),
    "server.options.LEASE_CHECKPOINT_INTERVAL_S": (1.0, 2.0),
    "server.scheduling.inline_reads.TURN_WORK_MAX": (-1, 10),
    "server.scheduling.inline_reads.SHORT_RANGE_KEYS_MAX": (0,),
    "server.scheduling.time_budget.TIME_SLICE_S": (0,),
    "server.scheduling.long_reads.STEP_WORK": (1,),
    "server.scheduling.long_reads.STARTING_BYTES_MAX": (0, 100),
    "server.scheduling.long_reads.PLACES": (1,),
    "server.maintenance.defrag.FEW_ROWS": (0,),
    "server.maintenance.index_saver.ROWS_MIN": (1,),
    "server.maintenance.index_saver.CHANGES_MIN": (10,),
    "server.maintenance.index_saver.PAUSE_S_MIN": (0.5,),
    "server.snapshots.sender.MEMBER_CHUNK_BYTES": (8_192, 30_000),
    "server.snapshots.sender.CHUNK_BYTES": (8_192,),
    "server.snapshots.sender.CLIENTS_MAX": (1,),
    "server.snapshots.sender.PACE_S": (1.0,),
    "server.snapshots.indexing.HEAD_BYTES": (8_192,),
    "server.snapshots.indexing.STEP_ROWS": (1,),
    "server.workers.defrag.FEW_ROWS": (0,),
    "server.scheduling.steps.STEP_ITEMS": (1,),
    "storage.online_defrag.CHUNK_ROWS": (2,),
    "mvcc.compaction.STEP_ROWS": (3,),
    "mvcc.compaction_hash.STEP_ROWS": (3,),
    "mvcc.hashing.HASH_CHUNK_ROWS": (3,),
    "mvcc.history.HISTORY_CHUNK_ROWS": (3,),
    "mvcc.history.READ_BYTES": (1,),
    "mvcc.restore.STEP_ROWS": (3,),
    "mvcc.long_reads.STEP_KEYS": (1,),
    "mvcc.long_reads.HELD_BYTES_MAX": (0, 50),
    "mvcc.index.LOOSE_KEYS_MAX": (2,),
    "lease.lessor.REVOKES_PER_S_MAX": (2,),
    "lease.lessor._PROMOTED_EXPIRIES_PER_S": (2,),
    "lease.lessor._FEW_KEYS": (0,),
    "lease.lessor._PREDICATES_MAX": (1,),
    "lease.lessor.MANY_KEYS": (1,),
    "lease.lease.MANY_KEYS": (1,),
    "lease.lease._WALKED_KEYS_MAX": (1, 2),
    "lease.queue._STALE_MIN": (1,),
    "wal.disposal.STEP_BYTES": (700,),
    "embed.network.PeerOptions": (partial(PeerOptions, limits=FEW_MESSAGES),),
    "peer.stream_writer.COLLECTED_BYTES_MAX": (100,),
    "peer.download.UNWRITTEN_BYTES_MAX": (4_096,),
    "peer.pool.IDLE_MAX": (1,),
    "peer.pool.IDLE_S": (2.0,),
    "rpc.listener.WRITE_BUFFER_BYTES_MAX": (1_000,),
    "rpc.listener.Limits": (partial(Limits, stream_buffer_bytes=100, output_bytes=20_000),),
    "rpc.grpc.large_responses.UNSENT_BYTES_MAX": (0,),
    "rpc.grpc.large_responses.POLL_INTERVAL_S": (0.5,),
    "rpc.services.snapshot.UNSENT_BYTES_MAX": (0,),
    "rpc.services.lease.RUNNING_MAX": (1,),
}
"""Values that make rare paths common, by name below `kvorum`. A run uses about half of them."""


@dataclass(frozen=True, kw_only=True)
class Settings:
    voters: int = 3
    options: dict[str, Any] = field(default_factory=dict)
    constants: dict[str, Any] = field(default_factory=dict)
    segment_bytes: int = 64_000
    network_latency_s: float = 0.0005
    window_bytes: int = 4 * 1024 * 1024
    """How far a TCP sender may be ahead of the reader."""
    splitting: float = 0.0
    """The chance that a write to a socket arrives in two parts, and so on for the second."""
    disk_latency_s: float = 0.002
    jitter_s: float = 0.00005
    """The mean time that a woken thread waits for a CPU."""
    step_s: float = 0.0
    """The CPU time of a call or an iteration in the product's code. CPython takes about 0.5 µs."""
    drift: float = 0.0
    """The most that a member's clock is fast or slow, as a fraction."""


def draw_settings(rng: Random) -> Settings:
    options = {name: rng.choice(values) for name, values in OPTIONS.items()}
    options["lease_checkpoint_persist"] = options["lease_checkpoint"] and rng.random() < 0.5
    if options["compaction_batch_limit"] == 1:  # or a compaction takes minutes
        options["compaction_sleep_interval_s"] = 0.01
    constants = {name: rng.choice(some) for name, some in CONSTANTS.items() if rng.random() < 0.5}
    if "server.snapshots.sender.PACE_S" in constants:  # or a healthy follower is too slow
        constants["server.snapshots.sender.PACE_BYTES"] = 8_192
    if rng.random() < 0.85:  # dials and probes that change nothing take much of the CPU
        constants |= {"peer.stream_reader.RETRY_S": 0.5, "peer.prober.INTERVAL_S": 30.0}
    return Settings(
        voters=rng.choice((1, 3, 3, 3, 5, 5)),
        options=options,
        constants=constants,
        segment_bytes=rng.choice((2_000, 16_000, 64_000)),
        network_latency_s=rng.choice((0.0001, 0.001, 0.02)),
        disk_latency_s=rng.choice((0.0001, 0.002, 0.02)),
        jitter_s=rng.choice((0.00001, 0.0002, 0.002)),
        step_s=rng.choice((0, 5e-7, 5e-6)),
        drift=rng.choice((0, 0.01, 0.05)),
        window_bytes=rng.choice((4_096, 65_536, Settings.window_bytes)),
        splitting=rng.choice((0, 0.02, 0.2)),
    )
