import errno
import os
import random
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule, run_state_machine_as_test

from kvorum.storage.backend import Backend
from kvorum.storage.batch import Batch
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.bbolt.format import STAMP_BYTES_MAX
from kvorum.storage.buckets import (
    AUTH_ROLES,
    AUTH_USERS,
    BUCKETS,
    CONSISTENT_INDEX,
    KEY,
    META,
    Bucket,
    decode_u64,
    encode_u64,
)
from kvorum.storage.committer import CommitFailedError
from tests.support.exhaustion import no_file_above
from tests.support.rows import revision_key
from tests.support.waiting import wait_until
from tests.unit.storage.test_online_defrag import commit_until, settle

DEADLINE_S = 60.0


def open_backend(path: Path, **options: object) -> Backend:
    return Backend.open(path, fsync=False, lock_wait_s=0, **options)  # type: ignore[arg-type]


@pytest.fixture
def backend(path: Path) -> Iterator[Backend]:
    with open_backend(path, batch_interval_s=3600) as one:
        yield one


class Gate:
    """Holds the committer before it writes a batch."""

    def __init__(self, backend: Backend) -> None:
        self._write = backend._committer._write
        self._open = threading.Event()
        self.batches: list[int] = []
        backend._committer._write = self._wait_and_write

    def _wait_and_write(self, batch: Batch) -> None:
        assert self._open.wait(DEADLINE_S)
        self.batches.append(len(batch))
        self._write(batch)

    def open(self) -> None:
        self._open.set()


# Rows.


def test_row_is_read_while_it_is_being_written(backend: Backend) -> None:
    gate = Gate(backend)
    backend.put(KEY, b"a", b"1")
    backend.put(KEY, b"b", b"1")
    backend._seal()
    backend.put(KEY, b"b", b"2")
    backend.delete(KEY, b"a")
    backend.put(KEY, b"c", b"3")
    assert not backend.is_settled
    assert [backend.get(KEY, key) for key in (b"a", b"b", b"c", b"d")] == [None, b"2", b"3", None]
    assert backend.range(KEY, b"", None) == [(b"b", b"2"), (b"c", b"3")]
    gate.open()
    backend.commit()
    assert backend.is_settled
    assert backend.range(KEY, b"", None) == [(b"b", b"2"), (b"c", b"3")]


def test_buckets_exist_and_are_separate(backend: Backend) -> None:
    for bucket in BUCKETS:
        assert backend.range(bucket, b"", None) == []
        backend.put(bucket, b"k", bucket.name)
    backend.commit()
    for bucket in BUCKETS:
        assert backend.range(bucket, b"", None) == [(b"k", bucket.name)]


def test_empty_key_is_never_found(backend: Backend) -> None:
    assert backend.get(AUTH_USERS, b"") is None


def test_scan_reads_every_row_once_in_chunks(path: Path) -> None:
    rows = [(revision_key(n, 0), b"v" * (n % 50)) for n in range(3000)]
    with open_backend(path) as backend:
        for key, value in rows:
            backend.put(KEY, key, value)
        backend.commit()
        for key, _ in rows[1000:1200]:
            backend.delete(KEY, key)
        chunks = list(backend.scan(KEY, chunk_rows=700))
        assert [row for chunk in chunks for row in chunk] == rows[:1000] + rows[1200:]
        assert len(chunks) == 5


def test_scan_of_uncommitted_rows_is_chunked_too(backend: Backend) -> None:
    rows = [(revision_key(2, n), b"v") for n in range(1000)]
    for key, value in rows[::50]:
        backend.put(KEY, key, value)
    backend.commit()
    for key, value in rows:
        backend.put(KEY, key, value)
    chunks = list(backend.scan(KEY, chunk_rows=100))
    assert [row for chunk in chunks for row in chunk] == rows
    assert max(map(len, chunks)) == 100


def test_chunk_of_a_scan_is_bounded_in_bytes(backend: Backend) -> None:
    value = b"v" * (1 << 20)
    for n in range(20):
        backend.put(KEY, revision_key(n, 0), value)
    backend.commit()
    sizes = [len(chunk) for chunk in backend.scan(KEY)]
    assert sum(sizes) == 20
    assert max(sizes) == 8


def test_scan_sees_later_puts_ahead_of_it(backend: Backend) -> None:
    for n in range(100):
        backend.put(KEY, revision_key(n, 0), b"v")
    backend.commit()
    seen = []
    for chunk in backend.scan(KEY, chunk_rows=10):
        seen += chunk
        if len(seen) == 50:
            backend.put(KEY, revision_key(1000, 0), b"late")
            backend.commit()
    assert len(seen) == 101
    assert seen[-1] == (revision_key(1000, 0), b"late")


keys = st.one_of(
    st.binary(min_size=1, max_size=3),
    st.integers(505, 520).map(lambda size: b"k" * size),
    st.tuples(st.integers(505, 520), st.binary(max_size=2)).map(
        lambda pair: b"k" * pair[0] + pair[1]
    ),
    st.just(b"long" * 300),
)
some_buckets = st.sampled_from([AUTH_USERS, AUTH_ROLES])


class BackendAgainstDictionary(RuleBasedStateMachine):
    """Any order of changes, commits and reopenings, with keys of many sizes."""

    path: Path

    def __init__(self) -> None:
        super().__init__()
        self.path.unlink(missing_ok=True)
        self.backend = open_backend(self.path, batch_interval_s=3600)
        self.model: dict[Bucket, dict[bytes, bytes]] = {AUTH_USERS: {}, AUTH_ROLES: {}}

    @rule(bucket=some_buckets, key=keys, value=st.binary(max_size=20))
    def put(self, bucket: Bucket, key: bytes, value: bytes) -> None:
        self.backend.put(bucket, key, value)
        self.model[bucket][key] = value

    @rule(bucket=some_buckets, key=keys)
    def delete(self, bucket: Bucket, key: bytes) -> None:
        self.backend.delete(bucket, key)
        self.model[bucket].pop(key, None)

    @rule()
    def seal(self) -> None:
        self.backend._drain()
        self.backend._seal()

    @rule()
    def commit(self) -> None:
        self.backend.commit()

    @rule()
    def reopen(self) -> None:
        self.backend.close()
        self.backend = open_backend(self.path, batch_interval_s=3600)

    @rule(bucket=some_buckets, start=keys, end=st.one_of(st.none(), keys), limit=st.integers(0, 4))
    def read_range(self, bucket: Bucket, start: bytes, end: bytes | None, limit: int) -> None:
        rows = sorted(
            row
            for row in self.model[bucket].items()
            if start <= row[0] and (end is None or row[0] < end)
        )
        assert self.backend.range(bucket, start, end, limit) == (rows[:limit] if limit else rows)

    @rule(bucket=some_buckets, wanted=st.lists(keys, max_size=5))
    def read_keys(self, bucket: Bucket, wanted: list[bytes]) -> None:
        expected = [self.model[bucket].get(key) for key in wanted]
        assert [self.backend.get(bucket, key) for key in wanted] == expected
        assert [self.backend.get(bucket, key) for key in wanted] == expected

    @invariant()
    def same_rows(self) -> None:
        for bucket, rows in self.model.items():
            found = [row for chunk in self.backend.scan(bucket, chunk_rows=2) for row in chunk]
            assert found == sorted(rows.items())

    def teardown(self) -> None:
        self.backend.close()


def test_backend_matches_dict_model(path: Path) -> None:
    BackendAgainstDictionary.path = path
    run_state_machine_as_test(  # type: ignore[no-untyped-call]
        BackendAgainstDictionary,
        settings=settings(max_examples=40, stateful_step_count=25),
    )


@settings(max_examples=40)
@given(st.lists(st.tuples(st.integers(0, 60), st.booleans()), max_size=40), st.integers(0, 60))
def test_unordered_writes_equal_ordered_writes(
    tmp_path_factory: pytest.TempPathFactory, changes: list[tuple[int, bool]], stored: int
) -> None:
    """New revisions are appended; older ones, and deletions among them, must not be lost by it."""
    with open_backend(tmp_path_factory.mktemp("order") / "db", batch_interval_s=3600) as backend:
        model = {revision_key(n, 0): b"old" for n in range(stored)}
        for key, value in model.items():
            backend.put(KEY, key, value)
        backend.commit()
        for n, is_put in changes:
            key = revision_key(n, 0)
            if is_put:
                backend.put(KEY, key, b"new")
                model[key] = b"new"
            else:
                backend.delete(KEY, key)
                model.pop(key, None)
        backend.commit()
        assert backend.range(KEY, b"", None) == sorted(model.items())


# Commits.


def test_batch_is_due_after_interval(path: Path) -> None:
    with open_backend(path, batch_interval_s=0.02) as backend:
        wait_until(lambda: time.monotonic() > backend._due_at)
        assert not backend.due()  # nothing to write
        backend.put(KEY, b"a", b"1")
        assert backend.due()
        backend.maybe_commit_nowait()
        assert not backend.due()

        commit_until(backend, lambda: backend.is_settled)
        assert (backend.sealed_count, backend.settled_count) == (1, 1)


@pytest.mark.parametrize(("count", "value"), [(50, b"x"), (5, b"x" * 1000)])
def test_batch_is_due_at_size_limit(path: Path, count: int, value: bytes) -> None:
    with open_backend(path, batch_interval_s=3600, batch_limit=50, batch_bytes=5000) as backend:
        for n in range(count - 1):
            backend.put(KEY, revision_key(n, 0), value)
            assert not backend.due()
        backend.put(KEY, revision_key(count, 0), value)
        assert backend.due()


def test_commit_blocks_only_when_backlog_is_full(path: Path) -> None:
    with open_backend(path, batch_interval_s=3600, batch_limit=10) as backend:
        gate = Gate(backend)
        wait_finished = backend._committer.wait_finished
        backend._committer.wait_finished = lambda: gate.open() or wait_finished()
        for n in range(49):
            backend.put(KEY, revision_key(n, 0), b"v")
            backend.maybe_commit_nowait()
        assert gate.batches == []
        backend.put(KEY, revision_key(49, 0), b"v")
        backend.maybe_commit_nowait()
        assert gate.batches[0] == 10
        backend.commit()
        assert gate.batches == [10, 40]


def test_put_never_seals_so_that_an_entry_is_not_split(path: Path) -> None:
    with open_backend(path, batch_interval_s=0, batch_limit=1, batch_bytes=1) as backend:
        for n in range(100):
            backend.put(KEY, revision_key(n, 0), b"v")
        assert backend.sealed_count == 0


def test_consistent_index_goes_into_the_same_transaction(path: Path) -> None:
    index = 0
    with open_backend(path, batch_interval_s=0, batch_limit=5) as backend:

        def put_index(one: Backend) -> None:
            one.put(META, CONSISTENT_INDEX, encode_u64(index))

        backend.before_commit = put_index
        seen: list[tuple[int, int]] = []
        write = backend._committer._write

        def watch(batch: Batch) -> None:
            value = batch.rows[META.index][CONSISTENT_INDEX]
            if batch.rows[KEY.index]:
                newest = max(batch.rows[KEY.index])
                seen.append((decode_u64(value), int.from_bytes(newest[:8], "big")))
            write(batch)

        backend._committer._write = watch
        for index in range(1, 200):
            backend.put(KEY, revision_key(index, 0), b"v")
            backend.put(KEY, revision_key(index, 1), b"v")
            backend.maybe_commit_nowait()
        backend.commit()
    assert len(seen) > 2
    assert all(covered == newest for covered, newest in seen)
    assert seen[-1][0] == 199


def test_commit_calls_hook_without_changes(backend: Backend) -> None:
    backend.before_commit = lambda one: one.put(META, CONSISTENT_INDEX, encode_u64(7))
    backend.commit()
    backend.before_commit = None
    assert backend.get(META, CONSISTENT_INDEX) == encode_u64(7)
    assert backend.settled_count == 1


def test_committer_runs_a_prelude_once_before_its_batch(backend: Backend) -> None:
    calls: list[tuple[str, bytes | None]] = []

    def prelude() -> None:
        with BoltFile.open(backend.path, lock=False) as file:
            calls.append((threading.current_thread().name, file.get(KEY.name, b"a")))

    backend.commit_after(prelude)
    backend.commit_after(prelude)
    for value in (b"1", b"2"):
        backend.put(KEY, b"a", value)
        settle(backend)
    assert calls == [("commit db", None)]


def test_stamp_changes_with_its_batch_and_stays(path: Path) -> None:
    def stored() -> bytes | None:
        with BoltFile.open(path, lock=False) as file:
            return file.stamp

    with open_backend(path, batch_interval_s=3600) as backend:
        for stamp in (b"", bytes(STAMP_BYTES_MAX), b"mark"):
            before = backend.stamp
            backend.put(KEY, b"a", b"1")
            backend.commit()
            backend.set_stamp(stamp)
            assert (backend.stamp, stored()) == (stamp, before)
            backend.commit()
            assert stored() == stamp
    with open_backend(path) as backend:
        assert backend.stamp == b"mark"


def test_batch_whose_fsync_failed_is_never_settled(path: Path, monkeypatch) -> None:
    backend = Backend.open(path)
    monkeypatch.setattr(os, "fdatasync", Mock(side_effect=OSError(errno.EIO, "flush")))
    backend.put(KEY, b"a", b"1")
    with pytest.raises(CommitFailedError, match="restart the member"):
        settle(backend)
    assert backend.settled_count == 0
    with pytest.raises(CommitFailedError):
        backend.close()


def test_closed_backend_raises(path: Path) -> None:
    backend = open_backend(path)
    backend.close()
    backend.close()
    with pytest.raises(AssertionError, match="closed"):
        backend.put(KEY, b"a", b"1")
    with pytest.raises(AssertionError, match="closed"):
        backend.get(KEY, b"a")


# Room.


def test_map_grows_automatically(path: Path) -> None:
    with open_backend(path) as backend:
        rows = [(revision_key(n, 0), random.randbytes(5000)) for n in range(1000)]
        for key, value in rows:
            backend.put(KEY, key, value)
            backend.maybe_commit_nowait()
        backend.commit()
        assert backend.range(KEY, b"", None) == rows
        assert backend.size() > 16 << 18
    with open_backend(path) as backend:
        assert backend.range(KEY, b"", None) == rows


def test_reads_go_on_while_the_map_grows(path: Path) -> None:
    """The scan holds a place in the file when the map moves."""
    with open_backend(path) as backend:
        for n in range(200):
            backend.put(KEY, revision_key(n, 0), b"v" * 100)
        backend.commit()
        seen = 0
        for chunk in backend.scan(KEY, chunk_rows=20):
            seen += len(chunk)
            backend.put(META, b"big%d" % seen, bytes(200_000))
            backend.commit()
        assert seen == 200


def test_deleted_space_is_reused(path: Path) -> None:
    with open_backend(path) as backend:
        sizes = []
        for turn in range(12):
            for n in range(200):
                backend.put(KEY, revision_key(turn, n), bytes(2000))
                if turn:
                    backend.delete(KEY, revision_key(turn - 1, n))
            backend.commit()
            sizes.append(backend.size())
        assert sizes[-1] == sizes[5]


def test_sizes_are_page_multiples(path: Path) -> None:
    with open_backend(path) as backend:
        for n in range(500):
            backend.put(KEY, revision_key(n, 0), bytes(3000))
        backend.commit()
        full, in_use = backend.size(), backend.size_in_use()
        assert 500 * 3000 < in_use <= full
        assert path.stat().st_size >= full
        for n in range(500):
            backend.delete(KEY, revision_key(n, 0))
        backend.commit()
        assert backend.size() >= full
        assert backend.size_in_use() < full / 10


# Failure.


def test_failed_commit_raises_on_every_later_call(path: Path) -> None:
    backend = open_backend(path, batch_interval_s=3600)
    backend.put(KEY, b"a", b"1")
    backend.commit()
    with no_file_above(path.stat().st_size):
        for n in range(100):
            backend.put(KEY, revision_key(n, 0), bytes(1000))
        backend._seal()
        wait_until(lambda: backend._committer.finished)
    for call in (
        lambda: backend.put(KEY, b"b", b"2"),
        lambda: backend.delete(KEY, b"a"),
        lambda: backend.get(KEY, b"a"),
        lambda: backend.revisions_within([b"a"], 1),
        lambda: backend.range(KEY, b"", None),
        backend.maybe_commit_nowait,
        backend.commit,
    ):
        with pytest.raises(CommitFailedError, match="restart the member"):
            call()
    with pytest.raises(CommitFailedError):
        backend.close()
    with open_backend(path) as backend:
        assert backend.range(KEY, b"", None) == [(b"a", b"1")]


def test_failed_commit_is_not_swallowed_by_close(path: Path) -> None:
    backend = open_backend(path, batch_interval_s=3600)
    with no_file_above(path.stat().st_size):
        for n in range(100):
            backend.put(KEY, revision_key(n, 0), bytes(1000))
        with pytest.raises(CommitFailedError):
            backend.close()
    open_backend(path).close()  # the lock was let go of
