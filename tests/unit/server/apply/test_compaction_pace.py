"""A compaction's commits are small, unless it has to outrun the writes."""

from collections.abc import Iterator
from itertools import count
from threading import Event

import pytest

from kvorum.server.apply import compaction_pace
from kvorum.server.apply.compaction_pace import CompactionPace
from kvorum.storage.buckets import META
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


def test_waiting_defragmentation_ends_the_pauses_and_keeps_the_steps(m: Member) -> None:
    store, pace = m.store, CompactionPace(m.store, 10, 100)
    overwrite(m, 500)
    store.compact(store.revision)
    pace.waiting_count = 1
    while store.compactions:
        before = store.counters.rows_compacted
        assert pace.take_turn() <= compaction_pace.COMPACTION_POLL_S
        assert store.counters.rows_compacted - before <= 10
        store.backend.commit()
