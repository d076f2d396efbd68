"""The file format of incremental backups, and their replay for point-in-time restore.

A file is a sequence of records, each with a header, a key and a value:

    TIME    key: Unix time in ms at which the following records were observed
    LATE    key: Unix time in ms. The next revision was written at some time since then
    KEY     a row of the `key` bucket, identical on all members
    GRANT   a row of the `lease` bucket
    LEASE   the same in format 1, whose TTL may be a guess: the database's own row wins

Revisions and times ascend. Concatenated files form a valid file; duplicates are ignored.
"""

from collections.abc import Iterator
from pathlib import Path
from struct import Struct
from typing import BinaryIO, Final, Literal, Protocol, Self

from kvorum.datadir.hashkv import compact_revision, newest_revision
from kvorum.datadir.key_index import live_rows
from kvorum.errors import ConfigError, CorruptionError
from kvorum.lease.lease import Lease
from kvorum.mvcc.keyvalue import parse
from kvorum.mvcc.revision import check_row, first_row, main_of
from kvorum.storage.buckets import KEY, LEASE, decode_u64, encode_u64, lease_key
from kvorum.storage.files import DatabaseFile, Row

TIME_KIND: Final = 0
KEY_KIND: Final = 1
LEASE_KIND: Final = 2
GRANT_KIND: Final = 3
LATE_KIND: Final = 4

LEASE_TTL_S: Final = 60
"""The TTL given to a lease that keys refer to but that has no row. A live owner renews it."""

LIST_BYTES: Final = 1 << 20
"""The approximate size of the row batches that are yielded."""

_HEAD = Struct(">BBI")

Record = tuple[int, bytes, bytes]


class Readable(Protocol):
    """A path, or the same content in memory."""

    def open(self, mode: Literal["rb"], /) -> BinaryIO: ...


def encode(kind: int, key: bytes, value: bytes = b"") -> bytes:
    return _HEAD.pack(kind, len(key), len(value)) + key + value


def encode_time(unix_ms: int) -> bytes:
    """Encode the TIME record that dates the records after it."""
    return encode(TIME_KIND, encode_u64(unix_ms))


def read_changes(path: Readable) -> Iterator[Record]:
    """Yield the records of a file as `(kind, key, value)`.

    Raises:
        CorruptionError: The file is truncated or not in this format.
    """
    with path.open("rb") as file:
        while head := file.read(_HEAD.size):
            if len(head) < _HEAD.size:
                raise _damaged(path, file, "the last record is truncated")
            kind, key_bytes, value_bytes = _HEAD.unpack(head)
            if kind > LATE_KIND:
                raise _damaged(path, file, f"unknown record kind {kind}")
            key, value = file.read(key_bytes), file.read(value_bytes)
            if len(value) < value_bytes or len(key) < key_bytes:
                raise _damaged(path, file, "the last record is truncated")
            if kind == KEY_KIND:
                check_row(key)
            yield kind, key, value


def _damaged(path: Readable, file: BinaryIO, reason: str) -> CorruptionError:
    return CorruptionError(path, file.tell(), reason, "restore from another backup")


def revision_at(path: Readable, unix_ms: int) -> int:
    """Return the latest revision observed by `unix_ms`, or 0 if there is none."""
    newest = 0
    for kind, key, _ in read_changes(path):
        if kind == TIME_KIND and decode_u64(key) > unix_ms:
            break
        if kind == KEY_KIND:
            newest = main_of(key)
    return newest


def unobserved_since(path: Readable, revision: int, unix_ms: int) -> int | None:
    """Return the time in the LATE record of the revision after `revision`, if before `unix_ms`.

    That revision may then have been written by `unix_ms`, although it was observed later.
    """
    since_ms = None
    for kind, key, _ in read_changes(path):
        if kind == LATE_KIND:
            since_ms = decode_u64(key)
        elif kind == KEY_KIND:
            if main_of(key) > revision:
                return since_ms if since_ms is not None and since_ms < unix_ms else None
            since_ms = None
    return None


def last_contiguous(path: Path, revision: int) -> int:
    """Return the last revision that is reachable from `revision` without a gap."""
    for kind, key, _ in read_changes(path):
        if kind == KEY_KIND:
            if main_of(key) > revision + 1:
                break
            revision = max(revision, main_of(key))
    return revision


class PointInTimeView:
    """A view of `source` at `revision`: truncated, or extended by incremental changes.

    Revisions that were compacted later stay readable. Users, roles and alarms are those of
    `source`.
    """

    def __init__(self, source: DatabaseFile, changes: Path | None, revision: int) -> None:
        """View a full backup with the incremental `changes` that follow it. They may overlap.

        Raises:
            ConfigError: The changes end before `revision`.
            CorruptionError: The changes are corrupt.
        """
        self._source = source
        self._changes = changes
        self._end = first_row(revision + 1)
        self._revision = revision
        newest = newest_revision(source, compact_revision(source))
        self._joint = first_row(newest + 1)
        """The first row key that comes from the changes."""
        self.path: Path = source.path
        self.size_bytes: int = source.size_bytes
        self._leases = dict(row for rows in source.rows(LEASE.name) for row in rows)
        for kind, key, value in () if changes is None else read_changes(changes):
            if kind == KEY_KIND:
                newest = max(newest, main_of(key))
            elif kind == GRANT_KIND or (kind == LEASE_KIND and key not in self._leases):
                self._leases[key] = value
        if revision > newest:
            raise ConfigError(f"revision {revision} is not in the backup, which ends at {newest}")

    def add_missing_leases(self) -> int:
        """Add a row for each missing lease that a live key refers to, and return the count.

        Such a key would otherwise never expire.
        """
        missing = {
            row: lease_id
            for rows in self._key_rows(b"")
            for row, stored in rows
            if (lease_id := parse(stored).lease) and lease_key(lease_id) not in self._leases
        }
        alive = live_rows(self, self._revision) if missing else ()
        lease_ids = {missing[row] for row in alive if row in missing}
        self._leases |= {lease_key(one): Lease(one, LEASE_TTL_S).encode() for one in lease_ids}
        return len(lease_ids)

    def bucket_names(self) -> list[bytes]:
        return sorted({*self._source.bucket_names(), KEY.name, LEASE.name})

    def rows(self, bucket: bytes, start: bytes = b"") -> Iterator[list[Row]]:
        if bucket == LEASE.name:
            if rows := sorted(row for row in self._leases.items() if row[0] >= start):
                yield rows
        elif bucket == KEY.name:
            yield from self._key_rows(start)
        else:
            yield from self._source.rows(bucket, start)

    def _key_rows(self, start: bytes) -> Iterator[list[Row]]:
        for rows in self._source.rows(KEY.name, start):
            if rows[-1][0] >= self._end:
                if rows := [row for row in rows if row[0] < self._end]:
                    yield rows
                return
            yield rows
        if self._changes is None:
            return
        begin = max(start, self._joint)
        found: list[Row] = []
        size_bytes = 0
        for kind, key, value in read_changes(self._changes):
            if kind != KEY_KIND or key < begin:
                continue
            if key >= self._end:
                break
            begin = key + b"\0"  # segments may overlap
            found.append((key, value))
            size_bytes += len(value)
            if size_bytes >= LIST_BYTES:
                yield found
                found, size_bytes = [], 0
        if found:
            yield found

    def get(self, bucket: bytes, key: bytes) -> bytes | None:
        rows = next(self.rows(bucket, key), None)
        return rows[0][1] if rows and rows[0][0] == key else None

    def last(self, bucket: bytes) -> Row | None:
        last = None
        for rows in self.rows(bucket):
            last = rows[-1]
        return last

    def check(self) -> list[str]:
        return self._source.check()

    def close(self) -> None:
        self._source.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
