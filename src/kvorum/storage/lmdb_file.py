"""Reads an LMDB database file; implements `files.DatabaseFile`.

A bare file (a copy, or a stopped member's database) is read without a lock table, and nothing is
written next to it. For a live file, a read transaction pins one snapshot while the member keeps
writing.

LMDB has no checksums. So this validates the structure of every page that it reads (`lmdb_pages`),
and `check` also validates the rows of each bucket.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Final, Literal, NamedTuple, Self

import lmdb

from kvorum.errors import ConfigError, CorruptionError, DecodeError
from kvorum.storage import lmdb_pages
from kvorum.storage.buckets import BUCKETS, KEY, MARKS, parse_revision_key
from kvorum.storage.environment import (
    MAP_BYTES_DEFAULT,
    MIB,
    READERS_MAX,
    Row,
    split_long_row,
)
from kvorum.storage.layouts import (
    HEADS_TABLE,
    SPLIT,
    TAIL_TABLES,
    WHOLE,
    GetTail,
    Splitter,
    layout_of,
)
from kvorum.storage.lmdb_open import open_lmdb
from kvorum.storage.lmdb_pages import ForwardCursor, Pages, Table
from kvorum.storage.tables import LONG_KEYS_TABLE

LIST_BYTES: Final = MIB
"""A chunk of rows ends with the page that reaches this size."""
PROBLEMS_MAX: Final = 100
_LIST_ROWS: Final = 8192
"""A chunk also ends at this many rows: small ones take more memory than their bytes."""
_PIN_TRIES: Final = 100
_META_BYTES: Final = {
    b"consistent_index": 8,
    b"term": 8,
    b"scheduledCompactRev": 17,
    b"finishedCompactRev": 17,
}
_INDEXES: Final = {bucket.name: bucket.index for bucket in BUCKETS}


def is_lmdb(head: bytes) -> bool:
    """Return whether a file that starts with `head` (64 KiB, or all of it) is LMDB.

    One valid meta page is enough, although the database is then corrupt.
    """
    offset = lmdb_pages.MAGIC_OFFSET
    page_bytes = 0
    while offset < len(head):
        if head[offset : offset + 4] == lmdb_pages.MAGIC:
            return True
        page_bytes = max(lmdb_pages.PAGE_BYTES_MIN, page_bytes * 2)
        offset = page_bytes + lmdb_pages.MAGIC_OFFSET
    return False


class _Reader(NamedTuple):
    """The read transaction that pins a live file's pages."""

    environment: lmdb.Environment
    txn: lmdb.Transaction[bytes]

    def close(self) -> None:
        self.txn.abort()
        self.environment.close()


class LmdbFile:
    """An LMDB database file, opened read-only with `open`."""

    kind: Literal["lmdb", "bbolt"] = "lmdb"

    def __init__(self, path: Path, pages: Pages, reader: _Reader | None) -> None:
        self.path = path
        self.size_bytes = pages.size_bytes
        self._pages = pages
        self._reader = reader
        self._tables = self._read_tables()
        self._splitter = Splitter(path, self.layout, pages.page_bytes)
        self._long = self._read_long_keys()

    @classmethod
    def open(cls, path: Path, *, live: bool = False) -> LmdbFile:
        """Open the file `path`.

        Args:
            path: the database file.
            live: a running member has it open.

        Raises:
            ConfigError: the file is unreadable, or not a Kvorum database.
            CorruptionError: it is corrupt.
        """
        pages, reader = _pinned(path) if live else (_bare(path), None)
        try:
            return cls(path, pages, reader)
        except BaseException:
            pages.close()
            if reader is not None:
                reader.close()
            raise

    def copy_to(self, fd: int) -> None:
        """Write a defragmented copy of a live file to `fd`, in LMDB's format.

        Raises:
            OSError: the write failed, or liblmdb refuses the file.
        """
        assert self._reader is not None
        try:
            self._reader.environment.copyfd(fd, compact=True, txn=self._reader.txn)
        except lmdb.Error as error:
            raise OSError(f"{self.path} cannot be copied: {error}") from error

    def size_in_use_bytes(self) -> int:
        """Return the size of the pages that hold rows."""
        tables = [*self._tables.values(), *self._tail_tables, self._long_table]
        return sum(one.pages_count for one in tables if one is not None) * self._pages.page_bytes

    def bucket_names(self) -> list[bytes]:
        return [name for name in self._tables if name != MARKS.name]

    def rows(self, bucket: bytes, start: bytes = b"") -> Iterator[list[Row]]:
        table = self._tables.get(bucket)
        if table is None:
            return
        found = self._stored_rows(table, start)
        long_rows = self._long.get(_INDEXES.get(bucket, -1))
        yield from _merged(found, long_rows, start) if long_rows else found

    def revision_leaves(self) -> Iterator[int]:
        """Yield the leaf pages of the bucket `key` in key order, those of its tails first."""
        for table in (*self._tail_tables, self._tables.get(KEY.name)):
            if table is not None:
                yield from self._pages.leaves(table)

    def _stored_rows(self, table: Table, start: bytes) -> Iterator[list[Row]]:
        pages = self._pages
        rows: list[Row] = []
        size, previous = 0, b""
        cursors, is_whole_table = self._tail_cursors(table), not start
        tails: list[GetTail] = [cursor.get for cursor in cursors]
        for number in pages.leaves(table, start):
            part = self._leaf(number, previous, tails)
            previous = part[-1][0]
            if start:
                del part[: bisect_left(part, (start,))]
                start = b"" if part else start
            rows += part
            size += sum([len(value) for _, value in part])
            if size >= LIST_BYTES or len(rows) >= _LIST_ROWS:
                yield rows
                rows, size = [], 0
        if rows:
            yield rows
        for cursor, tail_table in zip(cursors, self._tail_tables, strict=False):
            if is_whole_table and cursor.found_count != tail_table.entries:
                pages.damaged(0, f"{cursor.found_count} tails, but {tail_table.entries} noted")

    def _tail_cursors(self, table: Table) -> list[ForwardCursor]:
        if table is not self._tables.get(KEY.name):
            return []
        pages = self._pages
        return [ForwardCursor(pages, partial(pages.leaves, one)) for one in self._tail_tables]

    def _leaf(self, number: int, previous: bytes, tails: list[GetTail]) -> list[Row]:
        rows = self._pages.leaf(number, previous)
        if tails:
            self._splitter.join_rows(rows, tails)
        return rows

    def get(self, bucket: bytes, key: bytes) -> bytes | None:
        rows = next(self.rows(bucket, key), None)
        return rows[0][1] if rows and rows[0][0] == key else None

    def last(self, bucket: bytes) -> Row | None:
        table = self._tables.get(bucket)
        if table is None:
            return None
        candidates = list((self._long.get(_INDEXES.get(bucket, -1)) or [])[-1:])
        number = self._pages.last_leaf(table)
        if number is not None:
            tails: list[GetTail] = [cursor.get for cursor in self._tail_cursors(table)]
            candidates.append(self._leaf(number, b"", tails)[-1])
        return max(candidates, default=None)

    def check(self) -> list[str]:
        problems: list[str] = []
        for bucket, table in self._tables.items():
            count = 0
            try:
                for rows in self._stored_rows(table, b""):
                    count += len(rows)
                    problems += _problems_of(bucket, rows)
                    if len(problems) >= PROBLEMS_MAX:
                        return problems[:PROBLEMS_MAX]
            except CorruptionError as error:
                problems.append(f"bucket {bucket.decode('latin-1')}: {error.reason}")
                continue
            if count != table.entries:
                problems.append(
                    f"bucket {bucket.decode('latin-1')}: {count} rows, but {table.entries} noted"
                )
        return problems

    def close(self) -> None:
        self._pages.close()
        if self._reader is not None:
            self._reader.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _read_tables(self) -> dict[bytes, Table]:
        """Return each bucket's table, ordered by name. Record the layout and the other tables."""
        pages, tables, previous = self._pages, {}, b""
        self.layout = WHOLE
        for number in pages.leaves(pages.main):
            rows = pages.leaf(number, previous, lmdb_pages.SUB_TABLE)
            previous = rows[-1][0]
            for name, raw in rows:
                if name == KEY.name:
                    self.layout = layout_of(self.path, raw)
                if name != KEY.name or self.layout == WHOLE:
                    tables[name] = pages.table(raw, number, 0)
        self._long_table = tables.pop(LONG_KEYS_TABLE, None)
        self._tail_tables = []
        if self.layout == SPLIT:
            for name in sorted({HEADS_TABLE, *TAIL_TABLES} - tables.keys()):
                pages.damaged(0, f"the table {name.decode()} is missing")
            self._tail_tables = [tables.pop(name) for name in TAIL_TABLES]
            tables[KEY.name] = tables.pop(HEADS_TABLE)
        return dict(sorted(tables.items()))

    def _read_long_keys(self) -> dict[int, list[Row]]:
        """Return the sorted long-key rows, by bucket number."""
        found: dict[int, list[Row]] = {}
        if self._long_table is None:
            return found
        for stored, value in chain.from_iterable(self._stored_rows(self._long_table, b"")):
            key, rest = split_long_row(value)
            if stored[0] >= len(BUCKETS) or not key:
                raise CorruptionError(self.path, None, f"row {stored.hex()} of the long keys")
            found.setdefault(stored[0], []).append((key, rest))
        for rows in found.values():
            rows.sort()
        return found


def _bare(path: Path) -> Pages:
    try:
        return Pages(path)
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error


def _pinned(path: Path) -> tuple[Pages, _Reader]:
    """Pin the newest transaction.

    The read transaction starts first. The second commit after it overwrites its meta page, so
    reading that may have to be retried.
    """
    environment: lmdb.Environment | None = None
    try:
        environment = open_lmdb(
            path,
            max(MAP_BYTES_DEFAULT, 2 * path.stat().st_size),
            readonly=True,
            max_dbs=0,
            max_readers=READERS_MAX,
            create=False,
        )
        for _ in range(_PIN_TRIES):
            reader = environment.begin()
            try:
                pages = Pages(path, reader.id())
            except (LookupError, CorruptionError) as error:
                reader.abort()
                failure: Exception = error
                continue
            if pages.is_intact():
                return pages, _Reader(environment, reader)
            pages.close()
            reader.abort()
            failure = LookupError("the meta pages change too fast")
        raise failure
    except (lmdb.Error, OSError, LookupError) as error:
        if environment is not None:
            environment.close()
        raise ConfigError(f"{path} cannot be read while its member runs: {error}") from error
    except CorruptionError:
        if environment is not None:
            environment.close()
        raise


def _merged(found: Iterator[list[Row]], extra: list[Row], start: bytes) -> Iterator[list[Row]]:
    """Merge the sorted rows of `extra` into `found`."""
    at = bisect_left(extra, (start,))
    for rows in found:
        stop = bisect_right(extra, (rows[-1][0],), at)
        if stop > at:
            rows.extend(extra[at:stop])
            rows.sort()
            at = stop
        yield rows
    if at < len(extra):
        yield extra[at:]


# Row validation.


def _problems_of(bucket: bytes, rows: list[Row]) -> list[str]:
    if bucket == b"key":
        return _problems_of_keys(rows)
    if bucket == b"meta":
        return [
            f"bucket meta: {name.decode('latin-1')} has {len(value)} bytes, not {wanted}"
            for name, value in rows
            if (wanted := _META_BYTES.get(name, len(value))) != len(value)
        ]
    if bucket == b"lease":
        return [f"bucket lease: key {key.hex()}" for key, _ in rows if len(key) != 8]
    return []


def _problems_of_keys(rows: list[Row]) -> list[str]:
    from google.protobuf.message import DecodeError as ProtobufError  # noqa: PLC0415

    from kvorum.proto.kv_pb2 import KeyValue  # noqa: PLC0415 - 30 ms that others need not spend

    problems = []
    parse = KeyValue.FromString
    for key, value in rows:
        try:
            main, _, is_tombstone = parse_revision_key(key)
            found = parse(value)
        except (DecodeError, ProtobufError) as error:
            problems.append(f"bucket key: row {key.hex()}: {error}")
            continue
        # `restore --bump-revision` leaves a row without a value.
        if value and not is_tombstone and found.mod_revision != main:
            problems.append(
                f"bucket key: row {key.hex()} holds a value of revision {found.mod_revision}"
            )
    return problems
