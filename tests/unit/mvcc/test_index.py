from random import Random

import pytest

from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.record import ELSEWHERE, OLDER_AT, is_alive
from kvorum.mvcc.revision import TOMBSTONE_MARK, row_key
from tests.support.rounds import slow
from tests.support.seeds import SEED


class Filled:
    """An index with puts and deletions, and a plain list of them to compare with."""

    def __init__(self) -> None:
        self.index = KeyIndex()
        self.main = 1
        self.changes: list[tuple[bytes, bytes]] = []

    def put(self, key: bytes) -> tuple[int, int]:
        self.main += 1
        row = row_key(self.main)
        self.changes.append((key, row))
        return self.index.put(key, row, self.main)

    def delete(self, start: bytes, end: bytes | None) -> int:
        self.main += 1
        keys = self.index.live_keys(start, end)
        rows = [row_key(self.main, sub) + TOMBSTONE_MARK for sub in range(len(keys))]
        self.index.delete(keys, rows, self.main)
        self.changes += zip(keys, rows, strict=True)
        return len(keys)

    def drop(self, main: int) -> list[bytes]:
        """What a compaction does: each row up to `main` takes along those of its key before it."""
        dropped = []
        for key, row in self.changes:
            if row < row_key(main + 1):
                dropped += self.index.drop(key, row + b"\0" if row.endswith(b"t") else row)
                check_invariants(self.index)
        return dropped

    def rows_at(self, start: bytes, end: bytes | None, main: int) -> list[bytes]:
        later = row_key(main + 1)
        newest = {key: row for key, row in self.changes if row < later}
        return [
            row
            for key, row in sorted(newest.items())
            if not row.endswith(TOMBSTONE_MARK)
            and (key == start if end is None else start <= key and (not end or key < end))
        ]


def check_invariants(index: KeyIndex) -> None:
    live, dead = set(index.live), set(index.dead)
    assert live.isdisjoint(dead)
    assert sorted(live | dead) == sorted(key for key, _ in index.items())
    for key, record in index.items():
        assert is_alive(record) == (key in live)
        assert (record[OLDER_AT:] == ELSEWHERE) == (key in index.histories)
    assert index.histories.keys() <= live | dead


@pytest.mark.parametrize("loose_max", [0, 100, 1000])
@pytest.mark.parametrize("seed", [SEED, *slow(SEED + 1)])
def test_historical_reads_find_newest_row_at_revision(seed: int, loose_max: int) -> None:
    random, filled = Random(seed), Filled()
    filled.index.loose_max = loose_max
    names = [b"k%03d" % n for n in range(300)]
    for _ in range(1500):
        if random.random() < 0.8:
            filled.put(random.choice(names))
        elif random.random() < 0.95:
            filled.delete(random.choice(names), None)
        else:
            filled.delete(random.choice(names), random.choice([*names, b""]))
    index = filled.index
    check_invariants(index)
    ranges = [(b"k100", b"k200"), (b"", b""), (b"k250", b""), (b"k2", b"k1"), (b"k007", None)]
    for start, end in ranges:
        newest = filled.rows_at(start, end, filled.main)
        assert index.newest_rows(start, end) == newest
        assert index.newest_rows(start, end, 3) == newest[:3]
        assert index.count(start, end) == len(newest) == len(index.live_keys(start, end))
        for main in random.sample(range(1, filled.main + 1), 40):
            wanted = filled.rows_at(start, end, main)
            assert index.rows_at(start, end, main) == wanted
            assert index.rows_at(start, end, main, 2) == wanted[:2]
            assert index.count_at(start, end, main) == len(wanted)


def test_historical_scan_skips_many_deleted_keys() -> None:
    filled = Filled()
    for n in range(3000):
        filled.put(b"%05d" % n)
    before = filled.main
    assert filled.delete(b"00010", b"02990") == 2980
    check_invariants(filled.index)
    for n in range(100, 3000, 100):
        filled.put(b"%05d" % n)
    index = filled.index
    assert len(index.rows_at(b"", b"", before)) == 3000
    assert index.rows_at(b"", b"", before, 5) == [row_key(2 + n) for n in range(5)]
    assert index.rows_at(b"", b"", before + 1) == filled.rows_at(b"", b"", before + 1)
    assert index.rows_at(b"", b"", filled.main) == index.newest_rows(b"", b"")
    assert index.count_at(b"", b"", before + 1) == 20


def test_frequently_updated_key_keeps_history() -> None:
    filled = Filled()
    for _ in range(500):
        filled.put(b"hot")
    rows = [filled.index.row_at(b"hot", main) for main in range(2, filled.main + 1)]
    assert rows == [row_key(main) for main in range(2, filled.main + 1)]
    assert filled.drop(400) == [row_key(main) for main in range(2, 400)]
    assert filled.index.row_at(b"hot", 400) == row_key(400)
    assert filled.index.row_at(b"hot", 450) == row_key(450)
    assert filled.drop(499) == [row_key(main) for main in range(400, 499)]
    assert not filled.index.histories
    assert filled.index.row_at(b"hot", 500) == row_key(500)
    assert filled.put(b"hot") == (2, 501)


def test_sweep_drops_deleted_key_with_tombstone() -> None:
    filled = Filled()
    filled.put(b"a")
    filled.delete(b"a", None)
    tombstone = row_key(3) + TOMBSTONE_MARK
    assert filled.index.drop(b"a", tombstone) == [row_key(2)]
    check_invariants(filled.index)
    assert list(filled.index.dead) == [b"a"]
    assert filled.index.drop(b"a", tombstone + b"\0") == [tombstone]
    assert not filled.index.records
    assert not filled.index.dead
    assert filled.index.drop(b"a", tombstone + b"\0") == []


@pytest.mark.parametrize("count", [2, 500])
def test_key_recreated_after_bulk_delete_is_live(count: int) -> None:
    filled = Filled()
    index, keys = filled.index, [b"k%04d" % n for n in range(count)]
    for key in keys:
        filled.put(key)
    main = filled.main + 1
    index.delete(
        index.live_keys(b"", b""),
        [row_key(main, sub) + TOMBSTONE_MARK for sub in range(count)],
        main,
    )
    index.put(keys[1], row_key(main, count), main)
    check_invariants(index)
    for key in keys:
        assert len(index.drop(key, row_key(main, count))) == 2
    check_invariants(index)
    assert list(index.records) == list(index.live) == [keys[1]]
