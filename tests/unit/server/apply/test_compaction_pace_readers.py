"""Beside a long reader no page is reused, so a compaction copies no more than plain deletes."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from random import Random
from subprocess import PIPE

import pytest

from kvorum.mvcc.store import Store
from kvorum.server.apply.compaction_pace import CompactionPace
from kvorum.storage import Backend
from kvorum.storage.buckets import KEY
from tests.support.programs import start_program
from tests.support.seeds import SEED
from tests.support.waiting import wait_until
from tests.unit.mvcc.watch.hubs import Member
from tests.unit.storage.test_online_defrag import commit_until, copied, hold, install

KEYS = 3_000
BLOCKED_WORKER = """
import contextlib, os, runpy, sys

os.set_blocking(1, False)
with contextlib.suppress(BlockingIOError):
    while True:
        os.write(1, bytes(4096))
os.set_blocking(1, True)
runpy.run_module(sys.argv.pop(1), run_name="__main__")
"""
"""With a full pipe, a worker stops at its first output, for which it has opened the file."""


@contextmanager
def worker(name: str, argument: str, backend: Backend) -> Iterator[None]:
    arguments = f"kvorum.server.workers.{name}", backend.path, argument.format(backend.path)
    with start_program(sys.executable, "-c", BLOCKED_WORKER, *arguments, stdin=PIPE, stdout=PIPE):
        wait_until(lambda: backend.open_readers() == 2)
        yield


READERS = {
    "snapshot": partial(worker, "snapshot", "snapshot"),
    "follower": partial(worker, "snapshot", "lmdb"),
    "hash": partial(worker, "hash", "term"),
    "defrag": partial(worker, "defrag", "{}.copy"),
}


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
    store.backend.skip_packing()


@pytest.mark.parametrize("reader", READERS)
def test_compaction_beside_a_reader_grows_the_file_like_plain_deletes(tmp_path, reader) -> None:
    with with_history(tmp_path / "plain") as plain, with_history(tmp_path / "db") as store:
        delete_plainly(plain)
        plain.backend.commit()
        with READERS[reader](store.backend):
            compact(store)
            store.backend.commit()
        assert store.backend.count(KEY) == KEYS
        assert store.backend.size() <= plain.backend.size()


@pytest.mark.parametrize("phase", ["deletes", "commit"])
def test_batch_is_not_packed_if_a_reader_saw_only_a_part_of_it(tmp_path: Path, phase: str) -> None:
    with with_history(tmp_path / "db") as store:
        backend = store.backend
        if phase == "deletes":
            with READERS["snapshot"](backend):
                compact(store)
            backend.forget_dead_readers()
            batch = backend._pending
            backend.commit()
        else:
            store.compact(store.revision)
            while store.step_compaction():
                pass
            with READERS["snapshot"](backend):
                batch = backend._pending
                backend.commit()
        assert batch.rows[KEY.index]
        assert not batch.packs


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
