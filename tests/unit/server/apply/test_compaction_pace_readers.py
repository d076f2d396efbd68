"""A compaction beside a pinned view, and beside a defragmentation."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest

from kvorum.mvcc.store import Store
from kvorum.server.apply.compaction_pace import CompactionPace
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import KEY
from tests.support.seeds import SEED
from tests.unit.mvcc.watch.hubs import Member
from tests.unit.storage.test_online_defrag import commit_until, copied, hold, install

KEYS = 3_000


@contextmanager
def with_history(path: Path) -> Iterator[Store]:
    """Yield a store in which a scattered tenth of the rows is superseded."""
    with Backend.open(path, fsync=False, batch_interval_s=3_600) as backend:
        member = Member(backend, None)
        for numbers in (range(KEYS), Random(SEED).sample(range(KEYS), KEYS // 10)):
            member.txn([(b"%d" % number, bytes(1_100)) for number in numbers])
        backend.commit()
        yield member.store


def compact(store: Store) -> None:
    pace, backend = CompactionPace(store, 20, 0.01), store.backend
    store.compact(store.revision)
    while store.compactions:
        pace.take_turn()
        commit_until(backend, lambda: backend.is_settled)


def delete_plainly(store: Store) -> None:
    store.compact(store.revision)
    while store.step_compaction():
        pass


def test_compaction_beside_a_view_grows_the_file_like_one_commit(tmp_path) -> None:
    with with_history(tmp_path / "plain") as plain, with_history(tmp_path / "db") as store:
        delete_plainly(plain)
        plain.backend.commit()
        view = store.backend.open_view()
        compact(store)
        store.backend.commit()
        view.release()
        assert store.backend.count(KEY) == KEYS
        assert store.backend.size() <= 1.05 * plain.backend.size()


@pytest.mark.parametrize("end", ["installed", "failed"])
def test_deletes_wait_for_a_defragmentation_but_the_hash_does_not(tmp_path: Path, end: str) -> None:
    with with_history(tmp_path / "db") as store:
        backend = store.backend
        rewrite = copied(backend, tmp_path / "copy")
        store.compaction_hashes.enabled = True
        compaction = store.compact(store.revision)
        while store.step_compaction():
            pass
        assert (compaction.is_hashing, compaction.rows_removed) == (False, 0)
        assert compaction.made is not None
        if end == "installed":
            hold(backend, rewrite)
            install(backend, rewrite)
        else:
            backend.forget_rewrite(rewrite)
            rewrite.close()
        while store.step_compaction():
            pass
        assert (compaction.done, compaction.rows_removed) == (True, KEYS // 10)
