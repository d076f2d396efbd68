"""What a faulty disk does to a database file."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import NamedTuple

from kvorum.storage.bbolt import BoltFile
from kvorum.storage.bbolt.file import read_metas
from kvorum.storage.bbolt.format import BRANCH, BUCKET_FLAG
from kvorum.storage.bbolt.pages import Pages, branch_children, bucket_of, parse_leaf

SECTOR_BYTES = 512


class Place(NamedTuple):
    """A page that the newest commit has."""

    bucket: bytes
    """Empty for the root bucket."""
    kind: str
    """`branch`, `leaf` or `overflow`."""
    start: int
    end: int
    head_bytes: int
    """Of its header, elements and checksums."""


def places_of(path: Path) -> list[Place]:
    with path.open("rb") as raw:
        file = BoltFile(path, raw.fileno(), read_metas(path, raw.fileno()))
        pages, size = Pages.of_file(path, raw.fileno(), file.meta), file.meta.page_size

        def visit(page_id: int, bucket: bytes) -> Iterator[Place]:
            kind, page = pages.read(page_id, b"", None)
            start, name = page_id * size, "branch" if kind == BRANCH else "leaf"
            yield Place(bucket, name, start, start + size, min(size, 23 + 20 * page[3]))
            for at in range(start + size, start + page[4] * size, size):
                yield Place(bucket, "overflow", at, at + size, size)
            if kind == BRANCH:
                for child in branch_children(page_id, page)[1]:
                    yield from visit(child, bucket)
            elif not bucket:
                for row in parse_leaf(page_id, page, BUCKET_FLAG):
                    if root := bucket_of(page_id, *row)[0]:
                        yield from visit(root, row[0])

        return [*visit(file.meta.root, b"")]


def overwrite(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b", buffering=0) as file:
        os.pwrite(file.fileno(), data, offset)


def flip_bit(path: Path, offset: int, bit: int = 0) -> None:
    with path.open("rb", buffering=0) as file:
        overwrite(path, offset, bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1 << bit]))


def flip_after(path: Path, marker: bytes, distance: int = 0, bit: int = 0) -> None:
    """Flip a bit near each copy of `marker`, `distance` bytes after its start."""
    data, at = path.read_bytes(), -1
    assert marker in data
    while (at := data.find(marker, at + 1)) >= 0:
        flip_bit(path, at + distance, bit)


def _flip_anywhere(path: Path, place: Place, random: Random) -> None:
    flip_bit(path, random.randrange(place.start, place.end), random.randrange(8))


def _flip_in_head(path: Path, place: Place, random: Random) -> None:
    flip_bit(path, place.start + random.randrange(place.head_bytes), random.randrange(8))


def _zero_sector(path: Path, place: Place, random: Random) -> None:
    overwrite(path, random.randrange(place.start, place.end, SECTOR_BYTES), bytes(SECTOR_BYTES))


def _write_garbage(path: Path, place: Place, random: Random) -> None:
    overwrite(path, place.start, random.randbytes(place.end - place.start))


def _misplace(path: Path, place: Place, random: Random) -> None:
    data, size = path.read_bytes(), place.end - place.start
    used = [at for at in range(0, len(data), size) if any(data[at : at + 16])]
    other = random.choice(used)
    overwrite(path, place.start, data[other : other + size])


def _put_stale_leaf(path: Path, place: Place, random: Random) -> None:
    """Leave what a lost write can: an earlier leaf with other keys, under this page's ID."""
    if place.kind != "leaf":  # it could be within a branch's bounds, where nothing reveals it
        _write_garbage(path, place, random)
        return
    data, size = path.read_bytes(), place.end - place.start
    leaves = [one for one in places_of(path) if one.kind == "leaf" and one.bucket == place.bucket]
    other = random.choice(leaves).start
    overwrite(path, place.start + 8, data[other + 8 : other + size])


DAMAGES: dict[str, Callable[[Path, Place, Random], None]] = {
    "a flipped bit": _flip_anywhere,
    "a flipped bit before the keys": _flip_in_head,
    "a zeroed sector": _zero_sector,
    "a page of garbage": _write_garbage,
    "a page at the wrong place": _misplace,
    "a stale leaf": _put_stale_leaf,
}
