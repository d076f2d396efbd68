"""Reads the sound rows (see `pages`) of a damaged bbolt file, and says where others are missing."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvorum.errors import CorruptionError
from kvorum.storage.bbolt.file import newest_meta, read_metas
from kvorum.storage.bbolt.format import (
    BRANCH,
    BRANCH_BYTES,
    BUCKET_FLAG,
    ELEMENT_BYTES,
    HEADER_BYTES,
    LEAF_BYTES,
    OVERFLOW_BYTES,
    ROW_BYTES,
    Meta,
    read_element,
    read_header,
    read_leaf_start,
)
from kvorum.storage.bbolt.pages import (
    BadPage,
    Page,
    Pages,
    Place,
    Row,
    branch_children,
    bucket_of,
    checked_row,
    damaged_places,
    has_checksums,
    leaf_rows,
    parse_leaf,
    places_below,
    row_at,
    row_checksum,
    stored_checksums,
)

NAME_BYTES_MAX: Final = 1024
"""How far into a damaged row a flipped bit is looked for. Its names are at its start."""


@dataclass(frozen=True, slots=True)
class Loss:
    """One damaged row, or a page with any number of them."""

    row: Row | None = None
    """The row as it was read. It serves only to name what is lost."""
    is_exact: bool = False
    """One flipped bit was found and undone, so `row` matches its checksum."""


class Salvage:
    """The newest commit of the file at `fd` whose list of buckets can be read.

    Raises:
        CorruptionError: there is none.
    """

    def __init__(self, path: Path, fd: int) -> None:
        metas = read_metas(path, fd)
        self.meta = newest_meta(path, metas)
        try:
            self._open(path, fd)
        except BadPage as bad:
            older = [meta for meta in metas if isinstance(meta, Meta) and meta is not self.meta]
            try:
                self.meta = older[0]
                self._open(path, fd)
            except IndexError, BadPage:
                raise self._pages.damaged(bad) from bad

    def _open(self, path: Path, fd: int) -> None:
        self._pages, root = Pages.of_file(path, fd, self.meta), self.meta.root
        self._buckets = dict(leaf_rows(root, self._pages.read(root, b"", None)[1], BUCKET_FLAG))

    def rows(self, bucket: bytes, *, names_losses: bool = True) -> Iterator[Row | Loss]:
        """Yield a bucket's sound rows in key order, with each loss at its place."""
        if bucket not in self._buckets:
            return
        try:
            root, inline = bucket_of(self.meta.root, bucket, self._buckets[bucket])
        except BadPage:
            yield Loss()
            return
        yield from inline
        stack: list[Place] = [(root, b"", None, 0)] if root else []
        while stack:
            page_id, low, high, _ = place = stack.pop()
            try:
                kind, page = self._pages.read(page_id, low, high)
                if kind == BRANCH:
                    stack += reversed(places_below(place, *_mended_branch(page_id, page)))
                else:
                    yield from _leaf_items(page_id, page, bucket, names_losses=names_losses)
            except BadPage, CorruptionError:
                yield Loss()


def _leaf_items(page_id: int, page: Page, bucket: bytes, *, names_losses: bool) -> list[Row | Loss]:
    """Return a leaf's sound rows and its losses. `names_losses` tries to mend a damaged row."""
    with suppress(BadPage):
        return [*leaf_rows(page_id, page, element_flag=0, bucket=bucket)]
    if (written := _as_written(page)) is not None:
        return [*_rows_before_surgery(page[3], written, bucket), Loss()]
    if not has_checksums(page):
        rows = parse_leaf(page_id, page, element_flag=0)
        damaged = damaged_places(page, rows, bucket)
        return [Loss(row) if place in damaged else row for place, row in enumerate(rows)]
    # `page[3]` is the count. If it is 0 or too large for the run, no row can be found.
    if not page[3] or LEAF_BYTES + ROW_BYTES * page[3] > page[2] - page[1]:
        return [Loss()]
    items = [
        checked_row(page, place) or _loss_of(row_at(page, place) if names_losses else None, crc)
        for place, crc in enumerate(stored_checksums(page))
    ]
    is_count_right = read_leaf_start(page[0], page[1])[4] == ROW_BYTES * page[3] + OVERFLOW_BYTES
    return items if is_count_right else [*items, Loss()]


def _as_written(page: Page) -> Page | None:
    """Return a leaf with its former count, if that was lowered, as `bbolt surgery` does."""
    data, base, end, count, run = page
    first = read_leaf_start(data, base)[4]  # the `pos` of its first key
    # That implies the count: try a leaf without checksums, and one with them.
    for written, rest in (divmod(first, ELEMENT_BYTES), divmod(first - OVERFLOW_BYTES, ROW_BYTES)):
        if not rest and written > count and base + HEADER_BYTES + first <= end:
            return data, base, end, written, run
    return None


def _rows_before_surgery(count: int, written: Page, bucket: bytes) -> list[Row | Loss]:
    """Return the first `count` rows. The others may be the damage that the operator has cut off."""
    if has_checksums(written):
        return [checked_row(written, place) or Loss() for place in range(count)]
    items: list[Row | Loss] = []
    previous = b""
    for place in range(count):
        row = row_at(written, place)
        if row is None or row[0] <= previous or damaged_places(written, [row], bucket):
            return []  # without checksums, nothing shows that this is the leaf that it seems
        items.append(row)
        previous = row[0]
    return items


def _loss_of(row: Row | None, checksum: int) -> Loss:
    """Return the loss of a row: the exact row, if one flipped bit explains its `checksum`."""
    if row is not None:
        size = len(row[0])
        for data in _with_one_bit_flipped(b"".join(row), NAME_BYTES_MAX):
            if row_checksum(data[:size], data[size:]) == checksum:
                return Loss((data[:size], data[size:]), is_exact=True)
    return Loss(row)


def _mended_branch(page_id: int, page: Page) -> tuple[list[bytes], list[int]]:
    """Undo one flipped bit, if the checksum confirms that. All rows below a branch depend on it."""
    try:
        return branch_children(page_id, page)
    except BadPage:
        data, base, end, _, run = page
        for mended in _with_one_bit_flipped(data[base:end], end - base):
            count = read_header(mended, 0)[2]
            is_checked = read_element(mended, HEADER_BYTES)[0] != ELEMENT_BYTES * count
            if is_checked and BRANCH_BYTES + ELEMENT_BYTES * count <= len(mended):
                with suppress(BadPage):
                    return branch_children(page_id, (mended, 0, len(mended), count, run))
        raise


def _with_one_bit_flipped(data: bytes, size_max: int) -> Iterator[bytes]:
    for at, byte in enumerate(data[:size_max]):
        for bit in range(8):
            yield b"%b%c%b" % (data[:at], byte ^ 1 << bit, data[at + 1 :])
