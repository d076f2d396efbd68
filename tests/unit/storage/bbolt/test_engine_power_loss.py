"""A power loss at any write or fsync of the engine leaves a whole commit, and no older one."""

import os
from contextlib import closing, suppress
from itertools import count
from random import Random

import pytest

from kvorum.errors import KvorumError
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.bbolt.freelist import Freelist
from tests.support.seeds import seeds
from tests.support.storage.bbolt.model import Model, contents_in, contents_of, create

PAGE_BYTES, SECTOR_BYTES = 1024, 512
COMMITS_COUNT = 10


class Killed(BaseException):
    pass


class LostCommitError(Exception):
    pass


class Disk:
    """Follows the engine's system calls, and tries a power loss before and after each.

    The real file is the page cache. `durable` is what has been fsynced, and `dirty` has the sectors
    that were written since, of which any may have reached the disk.
    """

    def __init__(self, path, random, monkeypatch):
        self._image_path, self._random = path.with_name("image"), random
        self._durable, self._size = bytearray(path.read_bytes()), path.stat().st_size
        self._dirty: list[tuple[int, bytes]] = []
        self._is_checking = False
        self.allowed = [{}]
        """The contents of the last acknowledged commit, and of any in flight."""
        self.calls_left, self.fails_fsync = -1, False
        self.skipped_fsync: int | None = None
        """A mutation: of the fsyncs of each commit, 1 or 2, or that of an opening, 0."""
        self.fsyncs = count()
        for name in ("pwrite", "ftruncate", "fdatasync"):
            monkeypatch.setattr(os, name, self._wrap(getattr(os, name), getattr(self, f"_{name}")))

    def _wrap(self, real, follow):
        def call(fd, *arguments):
            if self._is_checking:
                return real(fd, *arguments)
            self.calls_left -= 1
            if self.calls_left == 0:
                if self.fails_fsync and follow == self._fdatasync:
                    self._dirty.clear()  # Linux marks them clean, and keeps them in the cache
                raise Killed
            follow(*arguments)
            self.lose_power()
            return None if follow == self._fdatasync else real(fd, *arguments)

        return call

    def _pwrite(self, data, offset):
        starts = range(0, len(data), SECTOR_BYTES)
        self._dirty += [(offset + at, bytes(data[at : at + SECTOR_BYTES])) for at in starts]

    def _ftruncate(self, size):
        self._size = size

    def _fdatasync(self):
        if next(self.fsyncs) != self.skipped_fsync:
            self._durable, self._dirty = self._image(self._dirty, self._size), []
        else:  # so that a mutation fails for its pages, and not for the file's size
            self._durable = self._image([], self._size)

    def _image(self, sectors, size):
        image = self._durable.ljust(size, b"\0")
        for offset, data in sectors:
            if offset < size:
                image[offset : offset + len(data)] = data
        return image

    def lose_power(self):
        """Try several subsets of the unsynced sectors, and the last ones torn."""
        random, dirty = self._random, self._dirty
        some = [sector for sector in dirty if random.random() < 0.5]
        torn = [(at, data[: random.randrange(80)]) for at, data in dirty[-2:]]
        metas = [sector for sector in dirty if sector[0] < 2 * PAGE_BYTES]
        data = [sector for sector in dirty if sector not in metas]
        choices = [[], dirty, metas, data, some, dirty[:-2] + torn] if dirty else [[]]
        for sectors in choices:
            self._check(self._image(sectors, random.choice((self._size, len(self._durable)))))

    def _check(self, image):
        self._image_path.write_bytes(image)
        self._is_checking = True
        try:
            with closing(Engine.open(self._image_path, fsync=False)) as engine:
                if contents_of(engine) not in self.allowed:
                    raise LostCommitError
        finally:
            self._is_checking = False


def run_life(seed, directory, monkeypatch, skipped_fsync=None):
    """Commit, and now and then kill the process or fail an fsync, and reopen the file."""
    path, random = create(directory / "db", PAGE_BYTES), Random(seed)
    model = Model(seed, PAGE_BYTES, rows_max=20)
    with monkeypatch.context() as patch:
        disk = Disk(path, random, patch)
        disk.skipped_fsync, engine = skipped_fsync, Engine.open(path)
        try:
            for _ in range(COMMITS_COUNT):
                batch = model.draw()
                disk.allowed.append(model.contents)
                disk.calls_left = random.choice((-1, -1, random.randint(1, 6)))
                disk.fails_fsync, disk.fsyncs = random.random() < 0.5, count(1)
                if random.random() < 0.3:
                    kill_at_second_fsync(disk, engine)
                try:
                    engine.write(batch)
                except Killed:
                    engine.close()
                    disk.calls_left, disk.fsyncs = -1, count()
                    engine = Engine.open(path)
                    disk.fsyncs = count(1)
                    engine.write(batch)  # as the WAL is replayed
                engine.refresh()
                disk.allowed = [model.contents]
                disk.lose_power()
        finally:
            engine.close()
    assert contents_in(path) == model.contents


def kill_at_second_fsync(disk, engine):
    sync, calls = engine._sync, count(1)

    def sync_or_die():
        disk.calls_left = 1 if next(calls) == 2 else -1
        sync()

    engine._sync = sync_or_die


@pytest.mark.slow
@pytest.mark.pure
def test_power_loss_at_any_call_leaves_a_whole_commit(tmp_path, monkeypatch):
    for seed in seeds(10):
        run_life(seed, tmp_path, monkeypatch)


def reuse_dropped_pages_at_once(monkeypatch):
    def drop(self, page_id, run):
        self._is_free[page_id : page_id + run] = b"\1" * run
        self._searched.clear()

    monkeypatch.setattr(Freelist, "drop", drop)


def keep_cached_meta_page(monkeypatch):
    write_at = Engine._write_at

    def write_unless_opening(self, *arguments):
        if self._is_writing:
            write_at(self, *arguments)

    monkeypatch.setattr(Engine, "_write_at", write_unless_opening)


@pytest.mark.slow
@pytest.mark.pure
@pytest.mark.parametrize(
    ("mutate", "skipped_fsync"),
    [
        pytest.param(None, 0, id="no-fsync-at-opening"),
        pytest.param(None, 1, id="no-fsync-of-pages"),
        pytest.param(None, 2, id="no-fsync-of-meta-page"),
        pytest.param(reuse_dropped_pages_at_once, None, id="reuse-one-commit-early"),
        pytest.param(keep_cached_meta_page, None, id="no-rewrite-after-failed-fsync"),
    ],
)
def test_power_loss_test_fails_for_a_mutated_engine(tmp_path, monkeypatch, mutate, skipped_fsync):
    if mutate:
        mutate(monkeypatch)
    with suppress(LostCommitError, KvorumError):
        for seed in range(20):
            run_life(seed, tmp_path, monkeypatch, skipped_fsync)
        pytest.fail("no image was damaged")
