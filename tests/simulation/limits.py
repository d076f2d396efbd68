"""Shrinks the product's limits, so that a small cluster takes the paths of a large one.

A name is a path below `kvorum`: to a module's constant, or to a class's constant or field.
"""

import importlib
import inspect
import sys
from collections.abc import Iterator
from functools import cache
from random import Random
from types import FunctionType, ModuleType

lazy from tests.simulation.world.seams import Patches

SHRUNK = {
    "auth.jwt_token.VERIFIED_MAX": (1,),
    "auth.passwords.REMEMBERED_MAX": (1,),
    "auth.store.RIGHTS_MAX": (1, 2),
    "runtime.clock.READ_STEP_S": (0.0,),
    "http2.frames.Limits.output_bytes": (20_000,),
    "http2.frames.Limits.stream_buffer_bytes": (100,),
    "lease.lease.MANY_KEYS": (1,),
    "lease.lease._WALKED_KEYS_MAX": (1, 2),
    "lease.lessor.CHECKPOINTS_PER_BATCH_MAX": (1, 2),
    "lease.lessor.REVOKES_PER_S_MAX": (2,),
    "lease.lessor._FEW_KEYS": (0,),
    "lease.lessor._PREDICATES_MAX": (1,),
    "lease.lessor._PROMOTED_EXPIRIES_PER_S": (2,),
    "lease.queue._STALE_MIN": (1,),
    "mvcc.checks.NESTED_INLINE_BYTES_MAX": (20,),
    "mvcc.checks.SINGLE_KEYS_MAX": (1,),
    "mvcc.compaction.STEP_ROWS": (3,),
    "mvcc.compaction.STEP_SWEEPS": (1,),
    "mvcc.compaction_hash.STEP_ROWS": (3,),
    "mvcc.hashing.HASH_CHUNK_BYTES": (100,),
    "mvcc.hashing.HASH_CHUNK_ROWS": (3,),
    "mvcc.history.HISTORY_CHUNK_ROWS": (3,),
    "mvcc.history.READ_BYTES": (1,),
    "mvcc.index.LOOSE_KEYS_MAX": (2,),
    "mvcc.index._BULK_DELETE_KEYS": (2,),
    "mvcc.index._WALK_KEYS": (2,),
    "mvcc.key_count_log.CHUNK_CHANGES": (2, 7),
    "mvcc.long_reads.HELD_BYTES_MAX": (0, 50),
    "mvcc.long_reads.READ_AHEAD_BYTES": (0, 50),
    "mvcc.long_reads.RUN_BYTES": (10,),
    "mvcc.long_reads.RUN_KEYS": (2,),
    "mvcc.long_reads.STEP_BYTES": (50,),
    "mvcc.long_reads.STEP_KEYS": (1,),
    "mvcc.long_reads.STEP_RECORDS": (2,),
    "mvcc.lost_rows.STEP_KEYS": (1,),
    "mvcc.packed.CHUNK_KEYS_MAX": (4,),
    "mvcc.pins.WAIT_S_MAX": (0.3,),
    "mvcc.range_stream.KEYS_FIRST": (1,),
    "mvcc.range_stream.KEYS_MAX": (2,),
    "mvcc.record.COPIED_BYTES_MAX": (40,),
    "mvcc.requests.BYTES_AT_ONCE_MAX": (100,),
    "mvcc.requests.KEYS_AT_ONCE_MAX": (2,),
    "mvcc.restore.CHUNK_BYTES": (200,),
    "mvcc.restore.STEP_KEYS": (16,),
    "mvcc.restore.STEP_ROWS": (3,),
    "mvcc.watch.interfaces.WatchLimits.progress_per_round_max": (1,),
    "mvcc.watch.interfaces.WatchLimits.read_bytes_max": (200,),
    "mvcc.watch.interfaces.WatchLimits.response_bytes_max": (100,),
    "mvcc.watch.interfaces.WatchLimits.revisions_per_lookup_row": (1, 1_000),
    "mvcc.watch.interfaces.WatchLimits.rows_per_round_max": (1, 4),
    "mvcc.watch.interfaces.WatchLimits.window_bytes_max": (100,),
    "mvcc.watch.interfaces.WatchLimits.work_per_round_max": (1, 25),
    "mvcc.watch.response.WHOLE_BYTES_MAX": (30,),
    "mvcc.work.INLINE_WORK_MAX": (20,),
    "mvcc.write.LARGE_CHANGES": (2,),
    "peer.api_client.CONNECTIONS_MAX": (2,),
    "peer.download.UNWRITTEN_BYTES_MAX": (4_096,),
    "peer.options.PeerLimits.pipeline_connections": (2,),
    "peer.options.PeerLimits.pipeline_count_max": (4,),
    "peer.options.PeerLimits.stream_bytes_max": (2_000,),
    "peer.pool.DIALS_MAX": (1,),
    "peer.pool.IDLE_S": (2.0,),
    "peer.renewals.BATCH_LEASES_MAX": (1, 2),
    "peer.stream_writer.COLLECTED_BYTES_MAX": (100,),
    "raft.leader.READS_MAX": (1,),
    "raft.readonly.READS_MAX": (2,),
    "rpc.admission.WINDOW_MIN": (1,),
    "rpc.grpc.large_responses.POLL_INTERVAL_S": (0.5,),
    "rpc.grpc.large_responses.UNSENT_BYTES_MAX": (0,),
    "rpc.intake.INTAKE_S": (0.0,),
    "rpc.intake.READ_AHEADS_MAX": (1,),
    "rpc.intake.READ_AHEAD_BYTES_MAX": (0, 2_000),
    "rpc.intake.SHORT_ITERATIONS": (0,),
    "rpc.intake.SHORT_ITERATION_BYTES": (0,),
    "rpc.intake.SLICE_BYTES": (300,),
    "rpc.listener.WRITE_BUFFER_BYTES_MAX": (1_000,),
    "rpc.services.lease.RUNNING_MAX": (1,),
    "rpc.services.snapshot.UNSENT_BYTES_MAX": (0,),
    "server.concurrency.watch_reader.BUFFERED_MAX": (1,),
    "server.apply.compaction_pace.EARNED_STEPS_MAX": (2,),
    "server.apply.compaction_pace.PUTS_PER_STEP": (1,),
    "server.apply.compaction_pace.STEP_ROWS_MIN": (10,),
    "server.apply.compaction_pace.STEP_SHARE": (2,),
    "server.maintenance.defrag.FEW_ROWS": (0,),
    "server.maintenance.defrag.ROUNDS_MAX": (1,),
    "server.maintenance.index_saver.CHANGES_MIN": (10,),
    "server.maintenance.index_saver.PAUSE_S_MIN": (0.5,),
    "server.maintenance.index_saver.ROWS_MIN": (1,),
    "server.maintenance.index_saver.WRITE_BYTES": (50,),
    "server.maintenance.maintenance.RECOVERY_POLL_INTERVAL_S": (0.5,),
    "server.maintenance.lease_changes.PAGE_BYTES": (1,),
    "server.maintenance.lease_expiry.REVOKES_PER_ROUND_MAX": (2,),
    "server.maintenance.nospace.RETRY_S": (2.0,),
    "server.maintenance.scrubber.INTERVAL_S": (3.0,),
    "server.maintenance.scrubber.START_DELAY_S": (0.1,),
    "server.options.LEASE_CHECKPOINT_INTERVAL_S": (1.0, 2.0),
    "server.replication.heartbeat_thread.STALL_S_MAX": (2.0,),
    "server.replication.core_config.APPLY_BYTES_MAX": (1, 500),
    "server.replication.core_config.MAX_INFLIGHT_MESSAGES": (1, 4),
    "server.replication.core_config.MAX_SIZE_PER_MESSAGE": (1, 500),
    "server.replication.read_rounds.READ_RETRY_S": (0.05,),
    "server.replication.node.UNCOMMITTED_BYTES_MAX": (1, 2_000),
    "server.replication.node.UNCOMMITTED_ENTRIES_MAX": (1, 5),
    "server.replication.pace.UNCOMMITTED_MIN": (1, 2),
    "server.replication.proposal_queue.ProposalLimits.count_max": (8,),
    "server.replication.proposal_queue.ProposalLimits.size_bytes_max": (8_000,),
    "server.replication.proposal_queue.WINDOW_MAX": (1, 3),
    "server.replication.retention.GROWTH_BYTES_MIN": (10_000,),
    "server.replication.retention.RELEASE_DELAY_S": (2.0,),
    "server.replication.snapshot_trigger.LAG_ENTRIES_MAX": (0, 20),
    "server.replication.snapshot_trigger.TRIM_ENTRIES": (2, 10),
    "server.scheduling.inline_reads.SHORT_RANGE_KEYS_MAX": (0,),
    "server.scheduling.inline_reads.SMALL_GET_BYTES_MAX": (10,),
    "server.scheduling.inline_reads.TURN_WORK_MAX": (-1, 10),
    "server.scheduling.long_reads.BYTES_MAX": (400, 4_000, 40_000),
    "server.scheduling.long_reads.SLOTS": (1,),
    "server.scheduling.long_reads.SLOTS_PER_CLIENT": (1,),
    "server.scheduling.long_reads.READS_MAX": (4,),
    "server.scheduling.long_reads.WAIT_S_MAX": (2.0,),
    "server.scheduling.long_reads.ALLOWANCE_BYTES": (200,),
    "server.scheduling.long_reads.SMALL_BYTES_MAX": (300,),
    "server.scheduling.long_reads.STARTING_BYTES_MAX": (0, 100),
    "server.scheduling.long_reads.STEP_WORK": (1,),
    "server.scheduling.steps.STEP_ITEMS": (1,),
    "server.scheduling.time_budget.TIME_SLICE_S": (0,),
    "server.snapshots.sender.CHUNK_BYTES": (8_192,),
    "server.snapshots.sender.CLIENTS_MAX": (1,),
    "server.snapshots.sender.MEMBER_CHUNK_BYTES": (8_192, 30_000),
    "server.snapshots.sender.PACE_S": (1.0,),
    "server.workers.defrag.SYNC_BYTES": (8_192,),
    "storage.backend.BATCH_BYTES": (5_000,),
    "storage.backend.SCAN_CHUNK_ROWS": (2,),
    "storage.bbolt.engine.CHUNK_BYTES": (300,),
    "storage.bbolt.engine.GROWTH_BYTES": (4_096,),
    "storage.bbolt.engine.WRITE_BYTES": (1,),
    "storage.bbolt.format.PAGE_BYTES_DEFAULT": (1_024,),
    "storage.bbolt.nodes.STEP_BYTES": (1,),
    "storage.online_defrag.CHUNK_ROWS": (2,),
    "wal.batch_decoder.RUN_BYTES": (200,),
    "wal.disposal.STEP_BYTES": (700,),
    "wal.torn_write.SECTOR_BYTES": (64,),
    "wal.writer.FILL_BYTES": (1_024,),
}
"""A run uses about half of them."""
DEPENDENT = {
    "peer.options.PeerLimits.stream_bytes_max": {"rpc.listener.WRITE_BUFFER_BYTES_MAX": 1_000},
    "rpc.grpc.large_responses.UNSENT_BYTES_MAX": {
        "mvcc.long_reads.HELD_BYTES_MAX": 50,
        "mvcc.requests.BYTES_AT_ONCE_MAX": 100,
    },
    "mvcc.packed.CHUNK_KEYS_MAX": {"mvcc.saved_index.STEP_KEYS": 4},
    "server.snapshots.sender.PACE_S": {"server.snapshots.sender.PACE_BYTES": 8_192},
    "wal.writer.FILL_BYTES": {"wal.writer._ZEROS": bytes(1_024)},
}
"""What has to shrink with them."""
SMALL_STEPS = {
    "mvcc.compaction.STEP_ROWS": 20,
    "mvcc.long_reads.STEP_KEYS": 8,
    "mvcc.long_reads.STEP_RECORDS": 8,
    "mvcc.requests.KEYS_AT_ONCE_MAX": 16,
    "mvcc.watch.interfaces.WatchLimits.rows_per_round_max": 10,
    "mvcc.watch.interfaces.WatchLimits.work_per_round_max": 1_000,
    "server.replication.snapshot_trigger.TRIM_ENTRIES": 10,
}
"""For runs under load: long work takes many steps, but nothing waits for room."""


def draw(rng: Random) -> dict[str, object]:
    share = rng.choice((0.2, 0.5, 0.8))
    limits = {name: rng.choice(some) for name, some in SHRUNK.items() if rng.random() < share}
    for name in [*limits]:
        limits |= DEPENDENT.get(name, {})
    if rng.random() < 0.85:  # dials and probes that change nothing take much of the CPU
        limits |= {"peer.stream_reader.RETRY_S": 0.5, "peer.prober.INTERVAL_S": 30.0}
    limits.setdefault("runtime.clock.READ_STEP_S", 0.002)  # as outside of pytest
    return limits | {"server.maintenance.compactor.ByRevision.poll_interval_s": 1.0}


def shrink(patches: Patches, path: str, value: object) -> None:
    """Change a limit, also where it was imported or bound as a default argument."""
    owner, _, name = path.rpartition(".")
    module_name, _, class_name = owner.rpartition(".")
    if class_name[0].isupper():
        kind = getattr(importlib.import_module(f"kvorum.{module_name}"), class_name)
        if name in (defaults := kind.__init__.__kwdefaults__ or {}):
            patches.set(kind.__init__, "__kwdefaults__", defaults | {name: value})
        else:
            patches.set(kind, name, value)
        return
    old = getattr(importlib.import_module(f"kvorum.{owner}"), name)
    for module in _users(f"kvorum.{owner}", name):
        patches.set(module, name, value)
        for function in _functions(module) if _is_unique(old) else ():
            if any(one is old for one in function.__defaults__ or ()):
                defaults = tuple(value if one is old else one for one in function.__defaults__)
                patches.set(function, "__defaults__", defaults)
            if given := [key for key, one in (function.__kwdefaults__ or {}).items() if one is old]:
                defaults = function.__kwdefaults__ | dict.fromkeys(given, value)
                patches.set(function, "__kwdefaults__", defaults)


def _is_unique(value: object) -> bool:
    """Return whether identity tells a constant from an equal one. Small integers are shared."""
    return not (isinstance(value, int) and value <= 256)


@cache
def _users(owner: str, name: str) -> list[ModuleType]:
    value = getattr(sys.modules[owner], name)
    package = owner.split(".")[1]
    # A small integer of the same name may be another module's own.
    prefix = "kvorum." if _is_unique(value) else f"kvorum.{package}."
    modules = (one for path, one in sys.modules.items() if path.startswith(prefix))
    return [one for one in modules if vars(one).get(name) is value]


def _functions(module: ModuleType) -> Iterator[FunctionType]:
    for value in vars(module).values():
        for one in vars(value).values() if isinstance(value, type) else (value,):
            function = one.__func__ if isinstance(one, classmethod | staticmethod) else one
            if isinstance(function, FunctionType) and function.__module__ == module.__name__:
                yield inspect.unwrap(function)
