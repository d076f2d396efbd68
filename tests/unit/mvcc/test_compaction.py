from random import Random

import pytest

from kvorum.errors import CompactedError, FutureRevisionError
from kvorum.mvcc.hashing import HashKV
from kvorum.mvcc.pins import WAIT_S_MAX
from kvorum.mvcc.restore import build_index
from kvorum.mvcc.revision import is_tombstone, main_of
from kvorum.mvcc.version_compat import V3_3, V3_6
from kvorum.storage.buckets import (
    FINISHED_COMPACT_REV,
    KEY,
    META,
    SCHEDULED_COMPACT_REV,
)
from tests.support.mvcc.stores import Client, open_client
from tests.support.rows import revision_key, tombstone_key
from tests.support.seeds import seeds
from tests.support.server.members import Clock
from tests.unit.mvcc.test_index import check_invariants
from tests.unit.mvcc.watch.hubs import member


def stored(client: Client) -> tuple[bytes | None, bytes | None]:
    return (
        client.backend.get(META, SCHEDULED_COMPACT_REV),
        client.backend.get(META, FINISHED_COMPACT_REV),
    )


def row_keys(client: Client) -> list[bytes]:
    return [row for row, _ in client.rows()]


def test_scheduled_compaction_rejects_older_reads(client: Client) -> None:
    for _ in range(3):
        client.put(b"a")
    client.store.compact(3)
    assert client.store.compact_revision == 3
    with pytest.raises(CompactedError):
        client.range(b"a", revision=2)
    assert len(client.rows()) == 3
    assert client.range(b"a", revision=3).kvs[0].version == 2


@pytest.mark.parametrize("revision", [-5, 0, 1, 3])
def test_compaction_at_or_below_last_one_is_rejected(client: Client, revision: int) -> None:
    client.put(b"a")
    client.put(b"a")
    client.compact(3)
    with pytest.raises(CompactedError):
        client.store.compact(revision)


def test_compaction_at_future_revision_is_rejected(client: Client) -> None:
    with pytest.raises(FutureRevisionError):
        client.store.compact(2)
    assert stored(client) == (None, None)


def test_first_compaction_at_0_is_accepted_as_in_stock(client: Client) -> None:
    with pytest.raises(CompactedError):
        client.store.compact(-1)
    client.compact(0)
    assert client.store.compact_revision == 0
    client.restart()
    assert client.store.compact_revision == 0


def test_scheduled_and_finished_revisions_are_persisted(client: Client) -> None:
    for _ in range(4):
        client.put(b"a")
    client.store.compact(4)
    assert stored(client) == (revision_key(4, 0), None)
    client.finish_compactions()
    assert stored(client) == (revision_key(4, 0), revision_key(4, 0))


def test_tombstone_at_compaction_revision_stays_until_next_one(client: Client) -> None:
    client.put(b"a")
    client.delete(b"a")
    client.compact(3)
    assert row_keys(client) == [tombstone_key(3, 0)]
    client.put(b"b")
    client.compact(4)
    assert row_keys(client) == [revision_key(4, 0)]


def test_compaction_steps_interleave_with_writes(client: Client) -> None:
    for n in range(100):
        client.put(b"k%d" % (n % 10), b"old")
    compaction = client.store.compact(101)
    steps = 0
    while client.store.step_compaction(7):
        steps += 1
        client.put(b"k%d" % (steps % 10), b"new")
        assert client.range(b"k", b"l", count_only=True).count == 10
        assert client.range(b"k", b"l", revision=101).kvs[0].value == b"old"
    assert steps == 13
    assert compaction.done
    assert compaction.rows_removed == 90
    assert len(client.rows()) == 10 + steps


@pytest.mark.extended
def test_large_compaction_passes_over_the_file_once() -> None:
    """A second pass would copy and pack every page again."""
    with member() as m:
        for _ in range(2_700):
            m.txn([(b"%d" % number, b"") for number in range(100)])
        compaction = m.store.compact(m.store.revision)
        while not compaction.rows_removed:
            compaction.step(1_000)
        assert m.store.backend.range(KEY, b"", None, limit=1)[0][0] == revision_key(12, 0)


def test_compactions_run_sequentially(client: Client) -> None:
    finished = []
    for _ in range(9):
        client.put(b"a")
    for revision in (3, 5, 9):
        compaction = client.store.compact(revision)
        compaction.on_done = lambda revision=revision: finished.append(revision)
    assert client.store.compact_revision == 9
    while client.store.step_compaction(1):
        pass
    assert finished == [3, 5, 9]
    assert row_keys(client) == [revision_key(9, 0), revision_key(10, 0)]


def test_restart_resumes_scheduled_compaction(client: Client) -> None:
    for n in range(20):
        client.put(b"k%d" % (n % 4))
    client.store.compact(15)
    client.store.step_compaction(3)
    client.restart()
    assert client.store.compact_revision == 15
    with pytest.raises(CompactedError):
        client.range(b"k0", revision=14)
    client.finish_compactions()
    assert stored(client) == (revision_key(15, 0), revision_key(15, 0))
    assert row_keys(client) == [revision_key(main, 0) for main in range(12, 22)]


def test_empty_compaction_finishes_immediately(client: Client) -> None:
    client.put(b"a")
    compaction = client.store.compact(2)
    assert not client.store.step_compaction()
    assert compaction.done
    assert not client.store.step_compaction()


def test_running_hash_blocks_row_removal(client: Client) -> None:
    for _ in range(5):
        client.put(b"a")
    job = HashKV(client.store)
    client.store.compact(6)
    assert not client.store.step_compaction()
    assert len(client.rows()) == 5
    job.close()
    assert client.store.step_compaction()


@pytest.mark.pure
def test_wait_for_pins_counts_from_the_request_of_each_compaction(client: Client, monkeypatch):
    store, clock = client.store, Clock()
    monkeypatch.setattr("kvorum.mvcc.compaction.monotonic", clock)
    held = []
    for _ in range(2):
        held.append(store.pins.add(store.revision))
        client.put(b"a")
        store.compact(store.revision)
        clock.now_s += WAIT_S_MAX / 2
    for revoked in ([True, False], [True, True]):
        while store.step_compaction():
            pass
        assert [pin.is_revoked for pin in held] == revoked
        clock.now_s += WAIT_S_MAX / 2
    assert not store.compactions


def test_later_hash_does_not_block_compaction(client: Client) -> None:
    for number in range(5000):
        client.put(b"%d" % (number % 2000))
    client.backend.commit()  # rows of a batch come in one piece
    client.store.compact(4000)
    wanted = client.store.hash_kv()[0]
    job, steps = HashKV(client.store), 0
    while not job.step():
        steps += 1
        client.store.step_compaction(700)
    assert steps > 2
    assert len(client.rows()) < 5000, "rows went under the hash"
    assert job.result() == wanted


def write_randomly(client: Client, random: Random, rows: dict[bytes, list[bytes]]) -> None:
    """Write one revision, with hot keys and bulk deletes, and note each key's rows."""
    txn = client.store.begin()
    for _ in range(random.randint(1, 60)):
        number, kind = random.randrange(random.choice([5, 2000, 2000])), random.random()
        if kind < 0.8:
            txn.put(b"%04d" % number, b"", 0)
        else:
            txn.delete_range(b"%04d" % number, b"%04d" % (number + 400) if kind > 0.998 else None)
    txn.end()
    while client.events:
        revision, events = client.events.pop()
        for sub, event in enumerate(events):
            row = (tombstone_key if event.is_delete else revision_key)(revision, sub)
            rows.setdefault(event.key, []).append(row)


@pytest.mark.slow
def test_sweep_of_changing_index_keeps_expected_rows() -> None:
    for seed in seeds(12):
        random, rows = Random(seed), {}
        rules = random.choice([V3_6, V3_3])
        with open_client(rules=rules) as client:
            store = client.store
            for _ in range(3):
                store.index.loose_max = random.choice([0, len(store.index.records) + 500])
                for _ in range(random.randint(5, 80)):
                    write_randomly(client, random, rows)
                client.backend.commit()
                compacted = store.revision - random.randrange(3)
                store.compact(compacted)
                while store.step_compaction(random.choice([3, 300])):
                    if random.random() < 0.5:
                        write_randomly(client, random, rows)
                kept = []
                for history in rows.values():
                    old = [row for row in history if main_of(row) <= compacted]
                    kept += history[len(old) :]
                    for row in old[-1:]:
                        stays = rules.keep_tombstone_at_compact and main_of(row) == compacted
                        kept += [row] * (stays or not is_tombstone(row))
                assert row_keys(client) == sorted(kept)
                check_invariants(store.index)
                assert dict(store.index.items()) == dict(build_index(client.backend).index.items())
