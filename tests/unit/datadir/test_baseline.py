"""A baseline notices any damage, and tolerates only what further Raft entries can do."""

from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

from kvorum.datadir.baseline import DatabaseBaseline, differences
from kvorum.mvcc.revision import row_key
from kvorum.storage.buckets import encode_u64
from kvorum.storage.files import Row
from tests.support.seeds import seeds

OTHER_BUCKETS = (b"authUsers", b"authRoles", b"lease", b"alarm")


class Database:
    """A random database in memory, whose rows come in random batches."""

    path = Path("db")

    def __init__(self, random: Random) -> None:
        self.random, self.revision = random, 1
        self.buckets: dict[bytes, dict[bytes, bytes]] = {
            name: {random.randbytes(8): random.randbytes(4) for _ in range(random.randint(1, 3))}
            for name in OTHER_BUCKETS
        }
        self.buckets[b"auth"] = {b"authEnabled": b"\1", b"authRevision": encode_u64(5)}
        self.buckets[b"meta"], self.buckets[b"key"] = {b"scheduledCompactRev": row_key(2)}, {}
        self.write(random.randint(2, 20))

    def write(self, count: int) -> None:
        for _ in range(count):
            self.revision += 1
            for sub in range(self.random.randint(1, 3)):
                self.buckets[b"key"][row_key(self.revision, sub)] = self.random.randbytes(9)

    def damage(self, bucket: bytes) -> None:
        rows = self.buckets[bucket]
        key = self.random.choice(sorted(rows))
        if self.random.random() < 0.5:
            del rows[key]
        else:
            rows[key] = rows[key][:-1] + bytes([rows[key][-1] ^ 1])

    def baseline(self: Any, hash_until: int | None = None) -> DatabaseBaseline:
        return DatabaseBaseline.read(self, hash_until)

    def rows(self, bucket: bytes) -> Iterator[list[Row]]:
        rows, size = sorted(self.buckets[bucket].items()), self.random.randint(1, 9)
        return (rows[at : at + size] for at in range(0, len(rows), size))

    def get(self, bucket: bytes, key: bytes) -> bytes | None:
        return self.buckets[bucket].get(key)

    def last(self, bucket: bytes) -> Row | None:
        return max(self.buckets[bucket].items(), default=None)


def test_baseline_with_any_damaged_row_differs() -> None:
    for seed in seeds(100):
        database = Database(random := Random(seed))
        before = database.baseline()
        assert differences(before, database.baseline()) == []
        database.damage(random.choice((b"key", b"auth", *OTHER_BUCKETS)))
        assert differences(before, database.baseline())


def test_baseline_after_bump_needs_revision_and_compaction() -> None:
    database = Database(Random(1))
    expected = database.baseline().bumped_to(1000)
    database.buckets[b"key"][row_key(1000)] = b""
    assert differences(expected, database.baseline()) == [
        "compact revision: expected 1000, found 2"
    ]
    database.buckets[b"meta"][b"scheduledCompactRev"] = row_key(1000)
    assert differences(expected, database.baseline()) == []


def test_baseline_after_further_entries_differs_only_if_earlier_state_is_damaged() -> None:
    for seed in seeds(150):
        database = Database(random := Random(seed))
        before, buckets = database.baseline(), database.buckets
        fault = random.choice(("", "", "key", "user", "auth revision", "compaction"))
        if fault == "key":
            database.damage(b"key")
        database.write(random.randint(0, 5))
        database.damage(random.choice((b"lease", b"alarm")))
        compacted = 1 if fault == "compaction" else random.randint(2, database.revision)
        buckets[b"meta"][b"scheduledCompactRev"] = row_key(compacted)
        if fault == "auth revision":
            buckets[b"auth"][b"authRevision"] = encode_u64(4)
        elif fault == "user":
            database.damage(b"authUsers")
        elif random.random() < 0.5:
            database.damage(b"authUsers")
            buckets[b"auth"][b"authRevision"] = encode_u64(6)
        after = database.baseline(before.revision)
        assert bool(differences(before.advanced_to(after), after)) == bool(fault), fault
