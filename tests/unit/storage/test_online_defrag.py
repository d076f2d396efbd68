"""A database is written anew while it is in use, and nothing of it is lost."""

import random
from collections.abc import Callable, Iterator
from itertools import chain
from pathlib import Path

import pytest

from kvorum.storage.backend import Backend
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.buckets import AUTH_USERS, BUCKETS, KEY, LEASE, META
from kvorum.storage.bulk import copy_database
from kvorum.storage.online_defrag import Rewrite, RewriteCancelledError
from tests.support.rows import revision_key
from tests.support.seeds import SEED
from tests.support.waiting import wait_until

LONG = b"u" * 600


@pytest.fixture
def backend(tmp_path: Path) -> Iterator[Backend]:
    with Backend.open(tmp_path / "db", fsync=False, batch_interval_s=0) as opened:
        for number in range(2, 3000):
            opened.put(KEY, revision_key(number, 0), b"v%d" % number)
        opened.put(AUTH_USERS, LONG, b"user")
        opened.commit()
        yield opened


def rows_of(backend: Backend) -> dict[str, list[tuple[bytes, bytes]]]:
    return {
        bucket.name.decode(): list(chain.from_iterable(backend.scan(bucket))) for bucket in BUCKETS
    }


def copied(backend: Backend, path: Path) -> Rewrite:
    """A rewrite whose copy has been made, as the other process would."""
    rewrite = backend.begin_rewrite(path)
    with BoltFile.open(backend.path, lock=False) as source:
        copy_database(source, path)
    rewrite.copy = Engine.open(rewrite.path, fsync=False)
    return rewrite


def bring_over(backend: Backend, rewrite: Rewrite) -> int:
    count = 0
    for chunk in backend.chunks(rewrite):
        count += len(chunk)
        rewrite.write(chunk)
    return count


def hold(backend: Backend, rewrite: Rewrite) -> None:
    backend.hold(rewrite)
    commit_until(backend, lambda: backend.is_held)


def settle(backend: Backend) -> None:
    """Have everything put so far committed, as the owner's loop does."""
    batch = backend.expedite()
    commit_until(backend, lambda: backend.settled_count >= batch)


def commit_until(backend: Backend, condition: Callable[[], bool]) -> None:
    def poll() -> bool:
        if not condition():
            backend.maybe_commit_nowait()
        return condition()

    wait_until(poll)


def install(backend: Backend, rewrite: Rewrite) -> None:
    rewrite.is_final = True
    rewrite.install(backend.path)
    backend.take_over(rewrite)
    rewrite.close()


def test_defrag_copy_includes_concurrent_changes(backend: Backend, tmp_path: Path) -> None:
    rewrite = copied(backend, tmp_path / "db.tmp.1")
    backend.put(KEY, revision_key(3000, 0), b"added")
    backend.put(KEY, revision_key(5, 0), b"changed")
    backend.delete(KEY, revision_key(6, 0))
    backend.put(LEASE, b"12345678", b"lease")
    backend.put(AUTH_USERS, LONG, b"changed")
    backend.commit()
    assert bring_over(backend, rewrite) == 5
    backend.put(KEY, revision_key(3001, 0), b"in the last round")
    backend.maybe_commit_nowait()
    hold(backend, rewrite)
    backend.put(META, b"term", bytes(8))  # held in memory
    wanted = rows_of(backend)
    assert bring_over(backend, rewrite) >= 1
    install(backend, rewrite)
    assert rows_of(backend) == wanted
    backend.commit()
    assert rows_of(backend) == wanted
    with BoltFile.open(backend.path, lock=False) as file:
        assert file.get(b"key", revision_key(3001, 0)) == b"in the last round"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["db"]


def test_long_keys_that_come_and_go_meanwhile_are_listed(backend: Backend, tmp_path: Path) -> None:
    rewrite = copied(backend, tmp_path / "db.tmp.1")
    backend.put(AUTH_USERS, LONG + b"2", b"added")
    backend.delete(AUTH_USERS, LONG)
    backend.commit()
    hold(backend, rewrite)
    bring_over(backend, rewrite)
    install(backend, rewrite)
    assert backend.range(AUTH_USERS, b"", None) == [(LONG + b"2", b"added")]


def test_copy_gets_the_newest_stamp(backend: Backend, tmp_path: Path) -> None:
    rewrite = copied(backend, tmp_path / "db.tmp.1")
    backend.set_stamp(b"mark")
    backend.commit()
    hold(backend, rewrite)
    bring_over(backend, rewrite)
    install(backend, rewrite)
    assert backend.stamp == b"mark"


def test_new_file_has_no_free_pages(backend: Backend, tmp_path: Path) -> None:
    for number in range(2, 3000):
        if number % 3:
            backend.delete(KEY, revision_key(number, 0))
    backend.commit()
    before = backend.size()
    rewrite = copied(backend, tmp_path / "db.tmp.1")
    hold(backend, rewrite)
    bring_over(backend, rewrite)
    install(backend, rewrite)
    assert backend.size() < before
    assert backend.size() - backend.size_in_use() < 20 * 4096


def test_defragmented_file_survives_reopen(backend: Backend, tmp_path: Path) -> None:
    rewrite = copied(backend, tmp_path / "db.tmp.1")
    hold(backend, rewrite)
    backend.put(KEY, revision_key(4000, 0), b"put while commits are held")
    bring_over(backend, rewrite)
    install(backend, rewrite)
    wanted = rows_of(backend)
    backend.close()
    with Backend.open(tmp_path / "db") as again:
        assert rows_of(again) == wanted


def test_reader_of_the_old_file_keeps_it(backend: Backend, tmp_path: Path) -> None:
    view = backend.open_view()
    with BoltFile(view.path, view.fd, [view.meta]) as old:
        rewrite = copied(backend, tmp_path / "db.tmp.1")
        backend.delete(KEY, revision_key(2, 0))
        backend.commit()
        hold(backend, rewrite)
        bring_over(backend, rewrite)
        install(backend, rewrite)
        for number in range(5000, 8000):
            backend.put(KEY, revision_key(number, 0), b"x")
        backend.commit()
        assert old.get(b"key", revision_key(2, 0)) == b"v2"
        assert sum(map(len, old.rows(b"key"))) == 2998


def test_full_batch_ends_the_hold(tmp_path: Path) -> None:
    with Backend.open(tmp_path / "db", fsync=False, batch_limit=10) as backend:
        rewrite = copied(backend, tmp_path / "db.tmp.1")
        hold(backend, rewrite)
        for number in range(2, 60):
            backend.put(KEY, revision_key(number, 0), b"v")
        backend.maybe_commit_nowait()
        assert not backend.is_holding
        backend.commit()
        assert bring_over(backend, rewrite) == 58
        hold(backend, rewrite)
        assert bring_over(backend, rewrite) == 0
        install(backend, rewrite)
        assert len(rows_of(backend)["key"]) == 58


def test_received_database_overrides_copy(backend: Backend, tmp_path: Path) -> None:
    with Backend.open(tmp_path / "received", fsync=False) as received:
        received.put(META, b"k", b"received")
    rewrite = copied(backend, tmp_path / "db.tmp.1")
    backend.replace(Engine.open(tmp_path / "received"))
    assert rewrite.cancelled
    rewrite.is_final = True
    with pytest.raises(RewriteCancelledError):
        rewrite.install(backend.path)
    rewrite.close()
    assert backend.get(META, b"k") == b"received"
    assert not (tmp_path / "db.tmp.1").exists()


def test_received_database_overrides_installed_copy(backend: Backend, tmp_path: Path) -> None:
    with Backend.open(tmp_path / "received", fsync=False) as received:
        received.put(META, b"k", b"received")
    rewrite = copied(backend, tmp_path / "db.tmp.1")
    hold(backend, rewrite)
    bring_over(backend, rewrite)
    rewrite.is_final = True
    rewrite.install(backend.path)
    backend.replace(Engine.open(tmp_path / "received"))
    backend.take_over(rewrite)
    rewrite.close()
    assert backend.get(META, b"k") == b"received"
    backend.put(META, b"k", b"goes on")
    backend.commit()


def test_forced_commit_aborts_defrag(backend: Backend, tmp_path: Path) -> None:
    rewrite = copied(backend, tmp_path / "db.tmp.1")
    hold(backend, rewrite)
    backend.put(META, b"k", b"now")
    backend.commit()
    assert rewrite.cancelled
    rewrite.close()
    with BoltFile.open(backend.path, lock=False) as file:
        assert file.get(b"meta", b"k") == b"now"


def test_random_concurrent_changes_are_copied(tmp_path: Path) -> None:
    chance = random.Random(SEED)
    with Backend.open(tmp_path / "db", fsync=False, batch_interval_s=0) as backend:
        newest = 1

        def change() -> None:
            nonlocal newest
            for _ in range(chance.randrange(40)):
                if chance.random() < 0.6:
                    newest += 1
                    backend.put(KEY, revision_key(newest, 0), b"%d" % newest)
                else:
                    backend.delete(KEY, revision_key(chance.randrange(1, newest + 1), 0))
                if chance.random() < 0.3:
                    lease = chance.randrange(50).to_bytes(8, "big")
                    if chance.random() < 0.5:
                        backend.put(LEASE, lease, b"l")
                    else:
                        backend.delete(LEASE, lease)
            backend.maybe_commit_nowait()

        for turn in range(12):
            change()
            rewrite = backend.begin_rewrite(tmp_path / f"db.tmp.{turn}")
            change()
            settle(backend)  # nobody keeps the pages that a bare file is read from
            with BoltFile.open(backend.path, lock=False) as source:
                copy_database(source, rewrite.path)
            change()
            rewrite.copy = Engine.open(rewrite.path, fsync=False)
            for _ in range(3):
                for chunk in backend.chunks(rewrite):
                    change()
                    rewrite.write(chunk)
            hold(backend, rewrite)
            change()
            bring_over(backend, rewrite)
            wanted = rows_of(backend)
            install(backend, rewrite)
            assert rows_of(backend) == wanted
            change()
