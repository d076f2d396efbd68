"""An index that was saved and brought up to date is the index that all rows give."""

import dataclasses
import shutil
from collections.abc import Iterator
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvorum.logs.logger import NO_LOG
from kvorum.mvcc import saved_index
from kvorum.mvcc.restore import StoredIndex, build_index, open_index, pack
from kvorum.mvcc.saved_index import MARK_BYTES, Saving
from kvorum.mvcc.store import Store
from kvorum.mvcc.version_compat import V3_3, V3_6, Rules
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import KEY, META, SCHEDULED_COMPACT_REV
from tests.support.mvcc.leases import LeaseBook
from tests.support.mvcc.stores import Client, open_client
from tests.support.rounds import rounds
from tests.support.rows import revision_key
from tests.support.seeds import SEED, seeds
from tests.unit.mvcc.model import Model
from tests.unit.mvcc.test_store_model import COMPACTIONS, LEASES, STEPS, WRITES, compare_all, do

SAVES = st.tuples(st.just("save"), st.integers(1, 4))
REOPENS = st.tuples(st.just("reopen"))
ACTIONS = st.lists(
    st.one_of(WRITES, WRITES, WRITES, WRITES, COMPACTIONS, STEPS, SAVES, SAVES, REOPENS),
    min_size=5,
    max_size=50,
)


class Saver:
    """Saves the index of a client's store a piece at a time, whatever happens in between."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.path = client.backend.path.with_name(saved_index.NAME)
        self._saving: Saving | None = None
        self._pieces: Iterator[bytes] = iter(())
        self._written = b""
        self._count = 0

    def step(self, pieces_max: int) -> None:
        if self._saving is None:
            self._count += 1
            mark = self._count.to_bytes(MARK_BYTES, "big")
            backend = self.client.backend
            backend.set_stamp((backend.stamp or b"")[-MARK_BYTES:] + mark)
            self._saving = Saving(self.client.store, mark)
            self._pieces = self._saving.chunks()
            self._written = b""
        for _ in range(pieces_max):
            piece = next(self._pieces, None)
            if piece is None:
                self.path.write_bytes(self._written)
                self.give_up()
                return
            self._written += piece

    def save(self) -> None:
        self.give_up()
        self.step(1 << 30)

    def give_up(self) -> None:
        if self._saving is not None:
            self._saving.close()
            self._saving = None

    def reopen(self) -> StoredIndex:
        """Start anew from the files as they are."""
        self.give_up()
        self.client.backend.commit()
        return open_index(self.client.backend, self.client.store.rules, self.path, NO_LOG)


def assert_equal(found: StoredIndex, wanted: StoredIndex) -> None:
    assert dict(found.index.items()) == wanted.index.records
    assert found.index.histories == wanted.index.histories
    assert list(found.index.live) == list(wanted.index.live)
    assert list(found.index.dead) == list(wanted.index.dead)
    assert found.leases == wanted.leases
    assert (found.finished, found.scheduled) == (wanted.finished, wanted.scheduled)
    least = max(wanted.finished, wanted.scheduled, 1)  # a compaction may remove the newest row
    assert max(found.revision, least) == max(wanted.revision, least)
    for revision in range(max(wanted.finished, wanted.scheduled, 0), wanted.revision + 1):
        counts = [one.index.count_at(b"", b"", revision) for one in (found, wanted)]
        assert counts[0] == counts[1], revision


@pytest.mark.slow
@settings(
    max_examples=60,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture],
)
@given(actions=ACTIONS, rules=st.sampled_from([V3_6, V3_3]), loose_max=st.sampled_from([0, 2, 99]))
def test_saved_index_equals_rebuilt_index_after_random_actions(
    actions: list[tuple[Any, ...]], rules: Rules, loose_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(saved_index, "STEP_KEYS", 2)
    with open_client(*LEASES, rules=rules) as client:
        model, saver = Model(rules), Saver(client)
        for action in [*actions, ("reopen",)]:
            client.store.index.loose_max = loose_max
            if action[0] == "save":
                saver.step(action[1])
            elif action[0] == "reopen":
                stored = saver.reopen()
                if not stored.removed:
                    assert_equal(stored, build_index(client.backend))
                client.restart(saver.reopen())  # whose records are packed
            else:
                do(client, model, *action)
        compare_all(client, model)


@pytest.mark.slow
@rounds(5, 25)
@pytest.mark.parametrize("rules", [V3_6, V3_3])
def test_any_saved_index_with_any_database_copy_equals_rebuild(
    count: int, rules: Rules, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A crash takes back what was not committed, and people put old copies in place."""
    monkeypatch.setattr(saved_index, "STEP_KEYS", 2)
    for seed in seeds(count):
        random = Random(seed)
        with open_client(*LEASES, rules=rules) as client, TemporaryDirectory() as folder:
            saver, copies, files = Saver(client), list[Path](), set[bytes]()
            for _ in range(random.randrange(10, 60)):
                change_something(client, random)
                if random.random() < 0.3:
                    saver.step(random.randint(1, 4))
                    client.backend.commit()
                    copies.append(Path(shutil.copy(client.backend.path, f"{folder}/{len(copies)}")))
                    if saver.path.exists():
                        files.add(saver.path.read_bytes())
            for copy in copies:
                for content in sorted(files):
                    saver.path.write_bytes(content)
                    check_start(copy, saver.path, rules)


def change_something(client: Client, random: Random) -> None:
    store, key = client.store, random.choice([b"a", b"b", b"c", b"d", b"e", b"f"])
    kind = random.random()
    if kind < 0.6:
        client.put(key, lease=random.choice([0, *LEASES]))
    elif kind < 0.8:
        client.delete(key, random.choice([b"", b"", b"", b"\0"]))
    elif kind < 0.9 and store.revision > max(store.compact_revision, 1):
        store.compact(random.randint(max(store.compact_revision, 0) + 1, store.revision))
    else:
        store.step_compaction(random.randint(1, 3))


def check_start(database: Path, path: Path, rules: Rules) -> None:
    with Backend.open(database, fsync=False) as backend:
        stored = open_index(backend, rules, path, NO_LOG)
        if stored.removed:
            store = Store(backend, LeaseBook(), rules=rules, stored=stored)
            while store.step_compaction():
                pass
            backend.commit()
            stored = dataclasses.replace(stored, finished=stored.scheduled)
        assert_equal(stored, build_index(backend))


@pytest.fixture
def saver(client: Client) -> Saver:
    """Of a store with some history, which has been saved, and has gone on since."""
    random, made = Random(SEED), Saver(client)
    change(client, random, 3000)
    client.compact(1000)
    made.save()
    change(client, random, 300)
    return made


def change(client: Client, random: Random, count: int) -> None:
    for _ in range(count):
        key = b"%d" % min(random.randrange(1000), random.randrange(1000))
        if random.random() < 0.2:
            client.delete(key)
        else:
            client.put(key, lease=random.choice([0, 7, 8]))


@pytest.mark.slow
@pytest.mark.pure
def test_start_reads_only_rows_after_saved_index(
    saver: Saver, monkeypatch: pytest.MonkeyPatch
) -> None:
    starts = []
    scan = Backend.scan

    def noted(self: Backend, bucket: Any, start: bytes = b"", *more: Any, **options: Any) -> Any:
        starts.append((bucket, start))
        return scan(self, bucket, start, *more, **options)

    monkeypatch.setattr(Backend, "scan", noted)
    stored = saver.reopen()
    assert stored.saved > 1000
    assert [start for bucket, start in starts if bucket is KEY] == [
        (stored.saved + 1).to_bytes(8, "big")
    ]
    assert_equal(stored, build_index(saver.client.backend))


def test_start_unpacks_only_needed_records(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saved_index, "STEP_KEYS", 2)
    for number in range(10):
        client.put(b"%d" % number)
    saver = Saver(client)
    saver.save()
    index = saver.reopen().index
    assert index.count(b"\0", b"") == 10
    assert index.record(b"33") is None
    assert not index.records
    assert index.record(b"3") == client.store.index.records[b"3"]
    assert index.records.keys() == {b"2", b"3"}


def test_later_compaction_is_replayed_on_saved_index(saver: Saver) -> None:
    saver.client.compact(2000)
    stored = saver.reopen()
    assert stored.saved > 2000
    assert_equal(stored, build_index(saver.client.backend))


def test_interrupted_compaction_is_finished(saver: Saver) -> None:
    client = saver.client
    client.store.compact(2000)
    for _ in range(4):
        client.store.step_compaction(100)
    stored = saver.reopen()
    assert stored.saved > 2000
    client.restart(stored)
    client.finish_compactions()
    client.backend.commit()
    assert_equal(saver.reopen(), build_index(client.backend))


@pytest.mark.parametrize("rules", [V3_6, V3_3])
def test_index_saved_at_any_step_of_compaction_is_used(rules: Rules) -> None:
    for seed in seeds(6):
        random = Random(seed)
        with open_client(7, 8, rules=rules) as client:
            for _ in range(60):
                change_something(client, random)
            client.finish_compactions()
            for _ in range(60):
                client.put(b"%d" % random.randrange(5))
            saver = Saver(client)
            client.store.compact(client.store.revision - random.randrange(10))
            while client.store.compactions:
                client.store.step_compaction(random.randint(1, 7))
                saver.save()
                for _ in range(random.randrange(2)):
                    client.store.step_compaction(random.randint(1, 7))
                stored = saver.reopen()
                assert stored.saved
                if random.random() < 0.3:
                    client.restart(stored)
            client.backend.commit()
            assert_equal(saver.reopen(), build_index(client.backend))
            assert client.backend.count(KEY) == sum_of_rows(saver)


def sum_of_rows(saver: Saver) -> int:
    saver.save()
    keeps = saver.client.store.rules.keep_tombstone_at_compact
    marks = [saver.client.backend.stamp[-MARK_BYTES:]]
    return saved_index.read_saved(saver.path, marks, keeps_tombstone=keeps).rows


@pytest.mark.slow
def test_rebuilt_index_is_packed_beyond_loose_limit(saver: Saver) -> None:
    saver.client.backend.commit()
    wanted, found = build_index(saver.client.backend), build_index(saver.client.backend)
    assert not list(pack(found.index))
    found.index.loose_max = 100
    assert list(pack(found.index))
    assert not found.index.records
    assert_equal(found, wanted)


def test_saved_index_behind_last_compaction_is_not_used(saver: Saver) -> None:
    client = saver.client
    client.compact(client.store.revision)
    stored = saver.reopen()
    assert not stored.saved
    assert not saver.path.exists()
    assert_equal(stored, build_index(client.backend))


def test_corrupt_or_truncated_file_is_not_used(saver: Saver) -> None:
    whole = saver.path.read_bytes()
    damaged = [whole[:kept] for kept in (0, 5, 4000, -20)]
    for part in (0.0, 0.3, 0.7, 0.9999):
        damaged.append(bytearray(whole))
        damaged[-1][int(len(whole) * part)] ^= 0x10
    for content in (*damaged, whole):
        saver.path.write_bytes(content)
        assert bool(saver.reopen().saved) == (content is whole)


def test_file_of_another_database_is_not_used(saver: Saver, tmp_path: Path) -> None:
    """Not even with a database that has the same number of rows, up to the same revision."""
    other = tmp_path / "db"
    with Backend.open(other, fsync=False) as backend:
        for row, stored in saver.client.rows():
            backend.put(KEY, row, stored)
        backend.put(META, SCHEDULED_COMPACT_REV, revision_key(1000, 0))
        backend.commit()
        path = Path(shutil.copy(saver.path, tmp_path))
        assert not open_index(backend, V3_6, path, NO_LOG).saved
        assert not path.exists()


def test_file_whose_mark_was_not_committed_is_not_used(saver: Saver, tmp_path: Path) -> None:
    """As after a power cut, or with an older copy of the database."""
    saver.client.backend.commit()
    older = Path(shutil.copy(saver.client.backend.path, tmp_path))
    saver.save()
    path = Path(shutil.copy(saver.path, tmp_path))
    with Backend.open(older, fsync=False) as backend:
        assert not open_index(backend, V3_6, path, NO_LOG).saved


def test_saved_index_excludes_changes_lost_in_crash(client: Client, tmp_path: Path) -> None:
    """They are applied again from the log, and a revoked lease takes the keys it had then."""
    for key in (b"deleted", b"moved", b"freed", b"kept"):
        client.put(key, lease=7)
    client.put(b"bound")
    saver = Saver(client)
    saver.step(1)
    client.backend.commit()  # the last one before the crash
    left = Path(shutil.copy(client.backend.path, tmp_path))
    client.delete(b"deleted")
    client.put(b"moved", lease=8)
    client.put(b"freed")
    client.put(b"bound", lease=8)
    client.put(b"new", lease=8)
    saver.step(1 << 30)
    path = Path(shutil.copy(saver.path, tmp_path))
    with Backend.open(left, fsync=False) as backend:
        stored = open_index(backend, V3_6, path, NO_LOG)
        assert stored.saved
        assert_equal(stored, build_index(backend))


def test_other_tombstone_rules_invalidate_saved_index(saver: Saver) -> None:
    saver.client.backend.commit()
    assert not open_index(saver.client.backend, V3_3, saver.path, NO_LOG).saved


def test_replaced_store_is_detected(saver: Saver) -> None:
    store = saver.client.store
    saving = Saving(store, bytes(MARK_BYTES))
    assert not saving.is_void
    for keys in saver.client.book.keys.values():
        keys.clear()
    store.reload(store.backend)
    assert saving.is_void
