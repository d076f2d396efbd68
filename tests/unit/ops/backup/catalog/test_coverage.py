"""Coverage, against a cluster that is written to, compacted, backed up, restored and replaced."""

from collections import Counter
from dataclasses import replace
from itertools import count
from random import Random

from kvorum.mvcc.revision import row_key
from kvorum.ops.backup.catalog.coverage import find_coverage
from kvorum.ops.backup.catalog.layout import Backup, Segment
from kvorum.ops.backup.catalog.lineage import group_lineages, witness_of
from kvorum.ops.backup.catalog.position import Position
from kvorum.proto.rpc_pb2 import StatusResponse
from tests.support.seeds import seeds

FILE = "full.db.zst"


class Model:
    """A cluster and its store. `rows[n]` is the write of revision n; no two writes are equal."""

    def __init__(self, random: Random) -> None:
        self.random, self.serial = random, count()
        self.cluster_id, self.lineage = "a", "first"
        self.rows, self.index, self.compacted = [b"", b""], 5, 0
        self.backups: list[Backup] = []
        self.stored: dict[str, list[bytes]] = {}
        """What each lineage can restore."""

    @property
    def revision(self) -> int:
        return len(self.rows) - 1

    def write(self) -> None:
        for _ in range(self.random.randint(1, 5)):
            self.rows.append(bytes([next(self.serial)]))  # single bytes differ in their witness
            self.index += 1

    def idle(self) -> None:
        self.index += self.random.randrange(30)

    def compact(self) -> None:
        self.compacted = self.random.randint(self.compacted, self.revision)

    def restore(self) -> None:
        """Go back, or with a revision of 1 start anew. The same flags give the same ID."""
        self.rows = self.rows[: self.random.randint(1, self.revision) + 1]
        self.cluster_id, self.lineage = self.random.choice("aaab"), f"l{next(self.serial)}"
        self.index, self.compacted = 5, min(self.compacted, self.revision)
        self.write()

    def back_up(self) -> None:
        kept = range(max(self.compacted, 1) + 1, self.revision + 1)
        backup = Backup(
            directory=f"{len(self.backups) + 1:06d}-20260101T000000Z-0000",
            file=FILE,
            cluster_id=self.cluster_id,
            member="m1",
            revision=self.revision,
            compact_revision=self.compacted,
            time_ms=len(self.backups),
            size_bytes=1,
            sha256="0",
            hash_kv=0,
            format=2,
            lineage=self.lineage,
            raft_offset=self.index - self.revision,
            witnesses={row_key(n).hex(): witness_of(self.rows[n], FILE) for n in kept},
            supersedes={name: len(rows) - 1 for name, rows in self.stored.items()},
        )
        if self.random.random() < 0.5:
            self.write()
            segment = Segment(
                name="changes.zst",
                first=backup.revision + 1,
                last=self.revision,
                begin_ms=0,
                end_ms=0,
                sha256="0",
                predecessor="0",
                witness=witness_of(self.rows[-1], FILE),
            )
            backup = replace(backup, segments=(segment,))
        self.backups.append(backup)
        self.stored[self.lineage] = list(self.rows)

    async def read_row(self, revision: int) -> bytes | None:
        return self.rows[revision] if revision > self.compacted else None

    def position(self) -> Position:
        offset = self.index - self.revision
        return Position(
            cluster_id=self.cluster_id,
            revision=self.revision,
            requested_s=0,
            raft_offset_min=offset,
            raft_offset_max=offset,
            status=StatusResponse(),
        )


async def test_coverage_is_found_if_it_exists_and_confirmed_only_if_it_is_true() -> None:
    seen: Counter[str] = Counter()
    for seed in seeds(150):
        model = Model(Random(seed))
        steps = [model.write, model.idle, model.compact, model.restore, model.back_up]
        for step in model.random.choices(steps, [4, 2, 1, 1, 2], k=25):
            step()
            lineages = group_lineages(model.backups)
            found = await find_coverage(lineages, model.position(), model.read_row)
            if model.lineage in model.stored:
                assert found.lineage.id == model.lineage
            if found.lineage is None:
                has_same_id = any(one.cluster_id == model.cluster_id for one in model.backups)
                assert bool(found.reason) == has_same_id
                seen[found.reason.partition(" ")[0]] += 1
                continue
            stored = model.stored[found.lineage.id]
            assert found.lineage.last.cluster_id == model.cluster_id
            assert found.uncovered == len(model.rows) - len(stored) >= 0
            if found.is_confirmed:
                assert model.rows[: len(stored)] == stored
            else:
                last = found.lineage.last
                assert last.newest <= max(model.compacted, last.compact_revision, 1)
            seen[f"confirmed: {found.is_confirmed}"] += 1
    assert seen.keys() == {"", "the", "revision", "confirmed: True", "confirmed: False"}
