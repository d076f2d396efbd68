"""Random batches for the engine, the dict that they must lead to, and the rules of a sound file."""

import os
from contextlib import closing
from itertools import chain
from pathlib import Path
from random import Random

from kvorum.storage.batch import Batch
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.bbolt.format import BRANCH, KEY_BYTES_MAX, Meta
from kvorum.storage.bbolt.pages import Pages, branch_children, bucket_of, leaf_rows
from kvorum.storage.buckets import AUTH_USERS, BUCKETS, KEY, LEASE, META
from tests.support.storage.bbolt.forge import as_key_value, build

Contents = dict[bytes, dict[bytes, bytes]]
"""The rows of each bucket that has any."""


def create(path: Path, page_size: int) -> Path:
    path.write_bytes(build({}, page_size))
    return path


class Model:
    """Draws what a member does to its buckets: appends, compactions, and changes anywhere."""

    def __init__(self, seed: int, page_size: int, rows_max: int = 300) -> None:
        self.random, self._page_size, self._rows_max = Random(seed), page_size, rows_max
        self._rows: Contents = {bucket.name: {} for bucket in BUCKETS}
        self._revision = 0
        self._padding = self.random.choice((0, 0, page_size // 5))
        """Long revisions make a deep tree of few rows."""

    @property
    def contents(self) -> Contents:
        return {name: dict(rows) for name, rows in self._rows.items() if rows}

    def draw(self) -> Batch:
        batch, random = Batch(), self.random
        for _ in range(random.randint(1, 3)):
            bucket = random.choice((KEY, KEY, KEY, LEASE, AUTH_USERS, META))
            changes, rows = batch.rows[bucket.index], self._rows[bucket.name]
            count = random.choice((1, 2, 10, self._rows_max))
            if random.random() < 0.4:
                changes.update(dict.fromkeys(self._doomed(sorted(rows), count)))
                changes[self._key(bucket)] = None  # which is rarely there
            else:
                count = min(count, 10) if bucket in {AUTH_USERS, META} else count
                keys = [self._key(bucket) for _ in range(count)]
                keys += random.sample(sorted(rows), min(len(rows), random.choice((0, 0, 3))))
                sizes = self._sizes(count)
                values = (random.randbytes(random.randint(*sizes)) for _ in keys)
                if bucket is KEY:  # once bbolt has dropped their checksums, they must parse
                    values = map(as_key_value, values)
                changes.update(zip(keys, values, strict=True))
            for key, value in changes.items():
                rows.pop(key, None)
                rows.update({} if value is None else {key: value})
        return batch

    def _doomed(self, keys: list[bytes], count: int) -> list[bytes]:
        random = self.random
        start, end = sorted(random.randint(0, len(keys)) for _ in range(2))
        return random.choice(
            (
                random.sample(keys, min(count, len(keys))),
                keys[start:end],
                keys[:start] + keys[start + 1 : end] + keys[end + 1 :],  # two rows far apart stay
                [key for key in keys if random.random() < 0.7],
                keys[:count],
                keys[-count:],
            )
        )

    def _key(self, bucket) -> bytes:
        random = self.random
        if bucket is KEY:
            self._revision += 1
            return self._revision.to_bytes(8) + bytes(self._padding)
        if bucket is AUTH_USERS:
            return random.randbytes(random.choice((1, 600, self._page_size // 2, KEY_BYTES_MAX)))
        return random.randbytes(8 if bucket is LEASE else 1)

    def _sizes(self, count: int) -> tuple[int, int]:
        page = self._page_size
        small = [(0, 0), (0, 100), (0, page // 2), (page // 2 - 40, page // 2)]
        large = [(page - 60, page), (0, 5 * page), (15 * page, 40 * page)]
        return self.random.choice(small + large if count <= 10 else small)


def contents_of(engine: Engine, rows_max: int = 1000) -> Contents:
    contents: Contents = {}
    for bucket in BUCKETS:
        start, is_done, rows = b"", False, []
        while not is_done:
            chunk, is_done = engine.chunk(bucket, start, None, rows_max)
            rows += chunk
            start = rows[-1][0] + b"\0" if rows else b""
        assert [key for key, _ in rows] == sorted(dict(rows))
        contents.update({bucket.name: dict(rows)} if rows else {})
    return contents


def contents_in(path: Path, meta: Meta | None = None) -> Contents:
    """Read a file without the engine, as of its newest commit or of `meta`. It must be sound."""
    file = BoltFile(path, os.open(path, os.O_RDONLY), [meta]) if meta else None
    file = file or BoltFile.open(path, lock=False)
    with closing(file):
        assert file.check() == []
        found = {name: dict(chain(*file.rows(name))) for name in file.bucket_names()}
    return {name: rows for name, rows in found.items() if rows}


def check_shape(path: Path) -> tuple[int, int]:
    """Assert what Go's bbolt needs beyond its check. Return the pages in use, and the height."""
    with BoltFile.open(path, lock=False) as file, path.open("rb") as raw:
        pages, runs = Pages.of_file(path, raw.fileno(), file.meta), [2]

        def visit(page_id: int, element_flag: int = 0) -> tuple[list, int]:
            """Return the first leaf's rows, and the height."""
            kind, page = pages.read(page_id, b"", None)
            runs.append(page[4])
            if kind != BRANCH:
                return leaf_rows(page_id, page, element_flag), 1
            keys, children = branch_children(page_id, page)
            below = [visit(child) for child in children]
            assert len(children) >= 2, f"page {page_id} has one child"
            assert keys == [rows[0][0] for rows, _ in below], f"a key of page {page_id} is too low"
            (height,) = {height for _, height in below}
            return below[0][0], height + 1

        roots = (bucket_of(0, *row)[0] for row in visit(file.meta.root, 1)[0])
        height = max((visit(root)[1] for root in roots if root), default=0)
    return sum(runs), height
