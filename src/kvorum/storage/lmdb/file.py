"""Reads an LMDB database file; implements `files.DatabaseFile`.

The file must not change meanwhile, and nothing is written next to it. Every read validates its
pages, and `check` also validates the rows of each bucket.

**Long keys.** An LMDB key has at most 511 bytes, but user and role names have up to 32,768, as in
bbolt. Such a row is in a table of its own, under its bucket's number and a hash. Its value is the
key's length (4 bytes), the key and the real value.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import Final, Self

lazy from google.protobuf.message import DecodeError as ProtobufError

from kvorum.errors import ConfigError, CorruptionError, DecodeError
from kvorum.storage.bbolt import format as bbolt_format
from kvorum.storage.buckets import BUCKETS, KEY, parse_revision_key
from kvorum.storage.lmdb.pages import (
    PAGE_BYTES_MAX,
    PAGE_BYTES_MIN,
    SUB_TABLE,
    ForwardCursor,
    Pages,
    Table,
    has_magic,
)
from kvorum.storage.lmdb.split_values import HEADS_TABLE, MARKER, TAIL_TABLES, Joiner
lazy from kvorum.proto.kv_pb2 import KeyValue

Row = tuple[bytes, bytes]

MARKS_TABLE: Final = b"kvorum.marks"
"""`rows` reads it like a bucket, but `bucket_names` omits it."""
LONG_KEYS_TABLE: Final = b"kvorum.longKeys"
LIST_BYTES: Final = 1 << 20
"""A chunk of rows ends with the page that reaches this size."""
PROBLEMS_MAX: Final = 100
_LIST_ROWS: Final = 8192
"""A chunk also ends at this many rows: small ones take more memory than their bytes."""
_META_BYTES: Final = {
    b"consistent_index": 8,
    b"term": 8,
    b"scheduledCompactRev": 17,
    b"finishedCompactRev": 17,
}
_INDEXES: Final = {bucket.name: bucket.index for bucket in BUCKETS}


def is_lmdb(path: Path) -> bool:
    """Return whether `path` is an LMDB file. False if it is unreadable.

    One valid meta page is enough, although the database is then corrupt.
    """
    try:
        with path.open("rb") as file:
            head = file.read(PAGE_BYTES_MAX + PAGE_BYTES_MIN)
    except OSError:
        return False
    # A value in a bbolt file may have LMDB's magic number where a second meta page would be.
    if bbolt_format.has_magic(head[bbolt_format.HEADER_BYTES :]):
        return False
    places = (0, *(PAGE_BYTES_MIN << shift for shift in range(8)))
    return has_magic(head, 3) or any(has_magic(head[at:], 1) for at in places)  # formats 3 and 1


class LmdbFile:
    """An LMDB database file, opened read-only.

    Raises:
        ConfigError: the file is unreadable.
        CorruptionError: it is corrupt.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        try:
            self._pages = Pages(path)
        except OSError as error:
            raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
        self.size_bytes = self._pages.size_bytes
        try:
            self._tables = self._read_tables()
            self._long = self._read_long_keys()
        except BaseException:
            self._pages.close()
            raise

    def bucket_names(self) -> list[bytes]:
        return [name for name in self._tables if name != MARKS_TABLE]

    def rows(self, bucket: bytes, start: bytes = b"") -> Iterator[list[Row]]:
        table = self._tables.get(bucket)
        if table is None:
            return
        found = self._stored_rows(table, start)
        long_rows = self._long.get(_INDEXES.get(bucket, -1))
        yield from _merged(found, long_rows, start) if long_rows else found

    def _stored_rows(self, table: Table, start: bytes) -> Iterator[list[Row]]:
        pages = self._pages
        rows: list[Row] = []
        chunk_bytes, row_count, previous, is_whole_table = 0, 0, b"", not start
        tails = self._tail_cursors(table)
        for number in pages.leaves(table, start):
            part = self._leaf(number, previous, tails)
            previous = part[-1][0]
            if start:
                del part[: bisect_left(part, (start,))]
                start = b"" if part else start
            rows += part
            row_count += len(part)
            chunk_bytes += sum([len(value) for _, value in part])
            if chunk_bytes >= LIST_BYTES or len(rows) >= _LIST_ROWS:
                yield rows
                rows, chunk_bytes = [], 0
        if rows:
            yield rows
        if not is_whole_table:
            return
        if row_count != table.entries:
            pages.damaged(0, f"{row_count} rows, but {table.entries} noted")
        for cursor in tails:
            if cursor.found_count != cursor.table.entries:
                pages.damaged(0, f"{cursor.found_count} tails, but {cursor.table.entries} noted")

    def _tail_cursors(self, table: Table) -> list[ForwardCursor]:
        if table is not self._tables.get(KEY.name):  # only its values are split; see `split_values`
            return []
        return [ForwardCursor(self._pages, one) for one in self._tail_tables]

    def _leaf(self, number: int, previous: bytes, tails: list[ForwardCursor]) -> list[Row]:
        rows = self._pages.leaf(number, previous)
        if tails:
            Joiner(self.path, self._pages.page_bytes, tails).join_rows(rows)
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
            candidates.append(self._leaf(number, b"", self._tail_cursors(table))[-1])
        return max(candidates, default=None)

    def check(self) -> list[str]:
        problems: list[str] = []
        for bucket, table in self._tables.items():
            try:
                for rows in self._stored_rows(table, start=b""):
                    problems += _problems_of(bucket, rows)
                    if len(problems) >= PROBLEMS_MAX:
                        return problems[:PROBLEMS_MAX]
            except CorruptionError as error:
                problems.append(f"bucket {bucket.decode('latin-1')}: {error.reason}")
        return problems

    def close(self) -> None:
        self._pages.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _read_tables(self) -> dict[bytes, Table]:
        """Return each bucket's table, ordered by name. Record the other tables."""
        pages, tables, previous = self._pages, {}, b""
        is_split = False
        for number in pages.leaves(pages.main):
            rows = pages.leaf(number, previous, SUB_TABLE)
            previous = rows[-1][0]
            for stored, raw in rows:
                name = stored.removesuffix(b"\0")  # format 3 has it
                if (name, raw) == (KEY.name, MARKER):  # values are in parts; see `split_values`
                    is_split = True
                else:
                    tables[name] = pages.table(raw, number, offset=0)
        self._long_table = tables.pop(LONG_KEYS_TABLE, None)
        self._tail_tables = []
        if is_split:
            for name in sorted({HEADS_TABLE, *TAIL_TABLES} - tables.keys()):
                pages.damaged(0, f"the table {name.decode()} is missing")
            self._tail_tables = [tables.pop(name) for name in TAIL_TABLES]
            tables[KEY.name] = tables.pop(HEADS_TABLE)
        if KEY.name not in tables:
            pages.damaged(0, "the table key is missing")
        return dict(sorted(tables.items()))

    def _read_long_keys(self) -> dict[int, list[Row]]:
        """Return the sorted long-key rows, by bucket number."""
        found: dict[int, list[Row]] = {}
        if self._long_table is None:
            return found
        for stored, value in chain.from_iterable(self._stored_rows(self._long_table, start=b"")):
            end = 4 + int.from_bytes(value[:4], "big")
            key, rest = value[4:end], value[end:]
            if stored[0] >= len(BUCKETS) or not key or end > len(value):
                raise CorruptionError(self.path, None, f"row {stored.hex()} of the long keys")
            found.setdefault(stored[0], []).append((key, rest))
        for rows in found.values():
            rows.sort()
        return found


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
