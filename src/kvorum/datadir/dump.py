"""Read-only dumps of WAL records and database buckets.

Passwords, password hashes and tokens are replaced by `REDACTED`. The WAL of a running member can be
dumped, but its latest records may be missing.

Source: docs/facts/disk.md, "WAL records", "Entry payloads" and "Buckets"; docs/facts/peer.md,
"Raft requests".
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from kvorum.datadir.dump_requests import decoded_entry, decoded_metadata
from kvorum.datadir.dump_rows import decoded_row
from kvorum.datadir.inputs import check_readable, open_input
from kvorum.errors import ConfigError, CorruptionError, DecodeError
from kvorum.files.presence import is_directory
from kvorum.proto.raftpb import Entry, HardState
from kvorum.wal import WalSnapshot
from kvorum.wal.reader import ADVICE, mapped
from kvorum.wal.records import (
    CRC,
    ENTRY,
    LENGTH,
    LENGTH_BYTES,
    METADATA,
    SNAPSHOT,
    STATE,
    extend_crc,
    frame_sizes,
    parse_record,
)
from kvorum.wal.segments import all_segments, list_segments

KINDS: Final = {
    METADATA: "metadata",
    ENTRY: "entry",
    STATE: "state",
    CRC: "crc",
    SNAPSHOT: "snapshot",
}
"""Names of the WAL record types."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WalFilter:
    """Selects the WAL records to dump."""

    first_index: int = 0
    """The first entry index. Other record types are not affected."""
    last_index: int | None = None
    """The last entry index, inclusive, or None for no limit."""
    kinds: frozenset[str] = frozenset()
    """Values of `KINDS`. If empty, all but `crc`."""
    methods: frozenset[str] = frozenset()
    """Values of `WalRecord.method` that entries must have. If empty, all."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WalRecord:
    """A decoded WAL record."""

    segment: str
    """The WAL file's name."""
    offset: int
    """The offset of the record's frame in that file."""
    kind: str
    term: int = 0
    index: int = 0
    method: str = ""
    """For entries: `put`, `txn`, … (the fields of InternalRaftRequest), `conf_change`,
    `v2_request`, `empty` or `unknown`.
    """
    size_bytes: int = 0
    """The size of the record's data."""
    fields: dict[str, Any] = field(default_factory=dict)
    """The message's fields, with nested messages as dictionaries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketInfo:
    """The row count and sizes of a bucket."""

    name: str
    rows: int
    key_bytes: int
    value_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketRow:
    """One row of a bucket."""

    key: bytes
    value: bytes
    """The stored value, or empty if it contains a secret."""
    shown_key: str
    """The key in readable form: a revision, an ID or a name."""
    fields: dict[str, Any]
    """The decoded value, or `{"error": …}` if decoding failed."""


def find_wal_directory(path: Path) -> Path:
    """Find the WAL directory, given itself, a member directory or a data directory."""
    for candidate in (path, path / "wal", path / "member" / "wal"):
        if is_directory(candidate) and list_segments(candidate):
            return candidate
    raise ConfigError(
        f"{path} has no WAL: there are no *.wal files in it, in wal/ or in member/wal/"
    )


def dump_wal(path: Path, wanted: WalFilter = WalFilter()) -> Iterator[WalRecord]:
    """Yield the WAL records in file order, including entries that were later overwritten.

    `path` is a data directory, a member directory or a WAL directory.

    Raises:
        ConfigError: There is no WAL.
        CorruptionError: A record is corrupt. All earlier records have been yielded.
    """
    for segment, offset, kind, data in _records(find_wal_directory(path)):
        name = KINDS.get(kind, f"type {kind}")
        if name not in wanted.kinds if wanted.kinds else kind == CRC:  # by default, skip only CRCs
            continue
        line = _line(segment, offset, kind, name, data)
        if kind == ENTRY:
            last = wanted.last_index
            if line.index < wanted.first_index or (last is not None and line.index > last):
                continue
            if wanted.methods and line.method not in wanted.methods:
                continue
        yield line


def _line(segment: Path, offset: int, kind: int, name: str, data: bytes) -> WalRecord:
    """Decode the `data` of a record of type `kind`. `name` is that type as it is shown."""
    term = index = 0
    method, fields = "", dict[str, Any]()
    try:
        if kind == ENTRY:
            entry = Entry.decode(data)
            term, index = entry.term, entry.index
            method, fields = decoded_entry(entry)
        elif kind == STATE:
            state = HardState.decode(data)
            term = state.term
            fields = {"term": state.term, "vote": state.vote, "commit": state.commit}
        elif kind == SNAPSHOT:
            snapshot = WalSnapshot.decode(data)
            term, index = snapshot.term, snapshot.index
            if snapshot.conf_state is not None:
                fields = {
                    "voters": snapshot.conf_state.voters,
                    "learners": snapshot.conf_state.learners,
                }
        elif kind == METADATA:
            fields = decoded_metadata(data)
    except DecodeError as error:
        raise CorruptionError(segment, offset, str(error), ADVICE) from error
    return WalRecord(
        segment=segment.name,
        offset=offset,
        kind=name,
        term=term,
        index=index,
        method=method,
        size_bytes=len(data),
        fields=fields,
    )


def _records(directory: Path) -> Iterator[tuple[Path, int, int, bytes]]:
    """Yield `(segment, offset, type, data)` for each record.

    Unlike `wal.reader`, this does not distinguish a torn write from other corruption.
    """
    crc = 0
    segments = all_segments(directory, ADVICE)
    for segment in segments:
        with mapped(segment.path) as data:
            size, offset = len(data), 0
            while size - offset >= LENGTH_BYTES:
                (head,) = LENGTH.unpack_from(data, offset)
                if head == 0:
                    break
                try:
                    length, padding = frame_sizes(head)
                    start = offset + LENGTH_BYTES
                    stop = start + length + padding
                    if stop > size:
                        raise DecodeError("unexpected EOF")
                    kind, stored, body = parse_record(bytes(data[start : start + length]))
                    crc = _next_crc(kind, crc, stored, body)
                except DecodeError as error:
                    raise CorruptionError(segment.path, offset, str(error), ADVICE) from error
                yield segment.path, offset, kind, body
                offset = stop


def _next_crc(kind: int, crc: int, stored: int, body: bytes) -> int:
    """Verify a record's CRC, and return it. The first CRC record continues a purged segment's."""
    if kind != CRC:
        crc = extend_crc(crc, body)
    if stored != crc and not (kind == CRC and crc == 0):
        raise DecodeError("wal: crc mismatch")
    return stored


def list_buckets(path: Path) -> list[BucketInfo]:
    """Return the buckets of a database or snapshot file, sorted by name.

    Raises:
        ConfigError: The file is missing or is not a database.
        CorruptionError: The file is corrupt.
    """
    check_readable(path)
    found = []
    with open_input(path) as database:
        for name in database.bucket_names():
            count = keys = values = 0
            for rows in database.rows(name):
                count += len(rows)
                keys += sum([len(key) for key, _ in rows])
                values += sum([len(value) for _, value in rows])
            found.append(
                BucketInfo(
                    name=name.decode("utf-8", "backslashreplace"),
                    rows=count,
                    key_bytes=keys,
                    value_bytes=values,
                )
            )
    return found


def dump_bucket(path: Path, bucket: str, *, start: bytes = b"") -> Iterator[BucketRow]:
    """Yield the rows of a bucket in key order, beginning at `start`.

    Raises:
        ConfigError: The file or the bucket is missing, or the file is not a database.
        CorruptionError: The file is corrupt.
    """
    check_readable(path)
    with open_input(path) as database:
        name = bucket.encode()
        if name not in database.bucket_names():
            known = ", ".join(one.decode(errors="replace") for one in database.bucket_names())
            raise ConfigError(f"{path} has no bucket {bucket!r}; it has {known}")
        for rows in database.rows(name, start):
            for key, value in rows:
                shown, fields, is_secret = decoded_row(name, key, value)
                yield BucketRow(
                    key=key, value=b"" if is_secret else value, shown_key=shown, fields=fields
                )
