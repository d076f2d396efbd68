"""Every limit of the simulated packages is shrunk in some runs, or has a reason not to be."""

import ast
import dataclasses
import re
from pathlib import Path

from kvorum.mvcc import restore
from kvorum.mvcc.watch.interfaces import WatchLimits
from kvorum.storage.backend import Backend
from tests.simulation import limits
from tests.simulation.world import meter
from tests.simulation.world.seams import Patches

LIMIT = re.compile(r".*(_MAX|_MIN|(CHUNK|STEP|RUN|PAGE|BATCH|COMMIT|READ|WRITE)_[A-Z]{4,})", re.I)
KEPT = {
    "a format, or a fact about etcd or LMDB": """
        auth.options. auth.passwords.PASSWORD_BYTES_MAX cluster. lease.lease.TTL_S_MAX
        storage.bbolt. storage.lmdb. wal.torn_write.
        server.apply.quota. mvcc.packed._RECORD_BYTES_MAX wal.reader.METADATA_BYTES_MAX
    """,
    "an option sets it": """
        storage.backend.BATCH_LIMIT mvcc.watch.interfaces.WatchLimits.fragment_bytes_max
    """,
    "beyond it, valid requests or messages are rejected or dropped": """
        auth.simple_token.TOKENS_MAX mvcc.requests.WRITE_RESPONSE_BYTES_MAX mvcc.txn_limits.
        mvcc.watch.interfaces.WatchLimits.watchers_per_stream_max
        mvcc.watch.interfaces.WatchLimits.filters_max server.api.
        server.maintenance.defrag.HOLDS_MAX mvcc.retention.
        server.scheduling.long_reads.MESSAGE_BYTES_MAX
        mvcc.saved_index.CHUNK_BYTES_MAX peer.messages. peer.msgapp. peer.http. peer.chunks.
        peer.bodies. peer.snapshots. peer.options.PeerLimits.remotes_max
    """,
    "it limits a report or a log, or only changes the cost": """
        peer.service. server.maintenance.quota_forecast. server.workers.pool.
        mvcc.gc_untrack. server.metrics. wal.reader.READS_MAX server.maintenance.damage.
        server.maintenance.scrubber.COMMIT_
        server.maintenance.remote_defrag. server.membership.leadership.LEADERLESS_MAX
    """,
    "it is a multiple of clock.READ_STEP_S": """
        mvcc.work.INLINE_STEPS_MAX server.scheduling.inline_reads.TURN_STEPS_MAX
    """,
    "it limits a rate, so leases would outlive their TTL": "lease.lessor._SCAN_MAX",
    "the run of the Raft core alone varies it": "raft.config.",
}


def declared_limits():
    for module in meter.modules():
        prefix = module.__name__.removeprefix("kvorum.")
        for node in ast.parse(Path(module.__file__).read_bytes()).body:
            target = getattr(node, "target", None) or getattr(node, "targets", [None])[0]
            value = vars(module).get(getattr(target or node, "id", getattr(node, "name", "")))
            if isinstance(node, ast.ClassDef) and dataclasses.is_dataclass(value):
                for field in dataclasses.fields(value):
                    if type(field.default) is int and LIMIT.fullmatch(field.name):
                        yield f"{prefix}.{node.name}.{field.name}"
            elif type(value) is int and LIMIT.fullmatch(target.id):
                yield f"{prefix}.{target.id}"


def test_every_limit_is_shrunk_or_kept_for_a_reason():
    shrunk = {*limits.SHRUNK, *(name for some in limits.DEPENDENT.values() for name in some)}
    kept = tuple(" ".join(KEPT.values()).split())
    assert [
        name for name in declared_limits() if not (name in shrunk or name.startswith(kept))
    ] == []


def test_shrinking_reaches_imports_default_arguments_and_fields():
    with Patches() as patches:
        limits.shrink(patches, "mvcc.packed.CHUNK_KEYS_MAX", 3)
        limits.shrink(patches, "storage.backend.SCAN_CHUNK_ROWS", 2)
        limits.shrink(patches, "mvcc.watch.interfaces.WatchLimits.rows_per_round_max", 1)
        limits.shrink(patches, "storage.backend.BATCH_BYTES", 65_536)
        assert Backend.open.__kwdefaults__["batch_bytes"] == 65_536
        assert restore.CHUNK_KEYS_MAX == 3
        assert Backend.scan.__kwdefaults__["chunk_rows"] == 2
        assert WatchLimits().rows_per_round_max == 1
    assert WatchLimits().rows_per_round_max == 1_000
