"""A compaction's commits are small, unless it has to outrun the writes."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from threading import Event

import pytest

from kvorum.server.apply import compaction_pace
from kvorum.server.apply.compaction_pace import CompactionPace
from kvorum.storage import packing
from kvorum.storage.backend import BATCH_LIMIT
from kvorum.storage.buckets import KEY, META
from tests.unit.mvcc.watch.hubs import Member, member

TURN_S = 0.125


@pytest.fixture
def m(monkeypatch: pytest.MonkeyPatch) -> Iterator[Member]:
    """With a saturated event loop, whose turns are far apart."""
    monkeypatch.setattr(compaction_pace, "monotonic_s", count(1, TURN_S).__next__)
    with member() as made:
        yield made


def overwrite(m: Member, puts: int, size: int = 0) -> None:
    for _ in range(puts // 100):
        m.txn([(b"%d" % number, bytes(size)) for number in range(100)])


@pytest.mark.parametrize(("limit", "deleted"), [(50, 50), (1_000, 500)])
def test_deletes_wait_for_a_slow_commit(m: Member, limit: int, deleted: int) -> None:
    store, pace, disk = m.store, CompactionPace(m.store, limit, 0.01), Event()
    overwrite(m, 1_000)
    store.backend.commit()
    store.backend.before_commit = lambda backend: backend.commit_after(disk.wait)
    store.backend.put(META, b"in", b"flight")
    store.backend.expedite()
    store.compact(store.revision)
    try:
        for _ in range(30):
            pace.take_turn()
    finally:
        disk.set()
    assert store.counters.rows_compacted == deleted


@pytest.mark.parametrize(("puts", "size"), [(2_000, 0), (200, 8_000)])
def test_compaction_ends_before_the_next_is_due(m: Member, puts: int, size: int) -> None:
    store, pace, turns = m.store, CompactionPace(m.store, 1_000, 0.01), 12
    overwrite(m, turns * puts, size)
    store.compact(store.revision)
    for _ in range(turns):
        store.backend.commit()
        overwrite(m, puts, size)
        pace.take_turn()
    assert store.counters.rows_compacted == turns * puts - 100


@pytest.mark.parametrize("size", [0, 8_000])
def test_deletes_of_a_commit_grow_with_its_puts_but_not_their_size(m: Member, size: int) -> None:
    store, pace = m.store, CompactionPace(m.store, 10, 0.01)
    overwrite(m, 1_000)
    store.compact(store.revision)
    while not store.counters.rows_compacted:
        pace.take_turn()
    overwrite(m, 200, size)
    store.backend.commit()
    pace.take_turn()
    assert store.counters.rows_compacted == 10 + 2 * 10


@pytest.mark.pure
@pytest.mark.parametrize("puts", [0, 500])
def test_packing_is_skipped_only_to_catch_up_with_writes(m: Member, puts: int, monkeypatch) -> None:
    store, pace, disk = m.store, CompactionPace(m.store, 100, 0.01), Event()
    backend, packed = store.backend, []

    def delete_and_pack(txn, table, keys, inline_bytes):
        packed.extend(found := packing.delete_and_pack(txn, table, keys, inline_bytes))
        return found

    monkeypatch.setattr("kvorum.storage.tables.delete_and_pack", delete_and_pack)
    overwrite(m, 2_100)
    backend.commit()
    old = [row for row, _ in backend.range(KEY, b"", None, limit=2_000)]
    backend.before_commit = lambda backend: backend.commit_after(disk.wait)
    store.compact(store.revision)
    try:
        while not pace.awaits_commit:
            pace.take_turn()
        for number in range(BATCH_LIMIT):
            backend.put(META, b"%d" % number, b"")
        overwrite(m, puts)
        for _ in range(10):
            pace.take_turn()
    finally:
        disk.set()
    while store.compactions:
        backend.commit()
        pace.take_turn()
    backend.commit()
    assert not any(backend.get_many(KEY, old))
    assert len(old) - len(packed) == 100 * (puts // compaction_pace.PUTS_PER_STEP)


def test_flags_limit_the_rate_whatever_is_written(m: Member) -> None:
    store, pace = m.store, CompactionPace(m.store, 10, 2 * TURN_S)
    overwrite(m, 500)
    store.compact(store.revision)
    for _ in range(5):
        overwrite(m, 1_000)
        pace.take_turn()
    assert 0 < store.counters.rows_compacted <= 5 * 10


def test_large_limit_shortens_the_pauses_and_keeps_commits_small(m: Member) -> None:
    store, pace = m.store, CompactionPace(m.store, 50_000, 100)
    overwrite(m, 2_000)
    store.compact(store.revision)
    while not store.counters.rows_compacted:
        pause_s = pace.take_turn()
    assert (store.counters.rows_compacted, pause_s + TURN_S) == (500, 1)
