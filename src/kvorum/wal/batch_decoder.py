"""The fast path of WAL replay: decodes hundreds of records per call.

Concatenated protobuf messages parse as one message with repeated fields. So one call decodes a run
of records and another their entries, unless a snapshot covers those. Every CRC is still checked.

It only accepts valid entry and state records, and ends a run before a snapshot record. `reader`
handles everything else record by record, and reports errors.
"""

from array import array
from dataclasses import dataclass
from functools import lru_cache
from itertools import accumulate, compress
from struct import Struct
from typing import Final

from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.errors import DecodeError
from kvorum.proto.raftpb import Entry
from kvorum.proto.wal_pb2 import EntryColumns, RecordColumns
from kvorum.wal.records import ENTRY, LENGTH_BYTES, SNAPSHOT, STATE, extend_crc, frame_sizes
from kvorum.wal.torn_write import Data

RUN_BYTES: Final = 64 * 1024
"""The records of a run start within this many bytes, so that its copies fit the CPU cache."""

_IS_ENTRY: Final = bytes([kind == ENTRY for kind in range(256)])


@dataclass(slots=True)
class Run:
    """Consecutive entry records, and the state records between them."""

    encoded_entries: list[bytes]
    last_state: bytes | None
    crc: int
    """The running CRC after the run."""
    end: int
    entries_end: int
    """The offset after the last entry."""
    flushed: int
    """The offset up to which a later batch proves an fsync (`reader.WalEnd`); 0 if unknown."""

    def entries(self) -> list[Entry]:
        """Decode the entries. Returns none unless all have data, and their indexes have no gap."""
        try:
            columns = EntryColumns.FromString(b"".join(self.encoded_entries))
        except ProtobufDecodeError:
            return []
        count, indexes = len(self.encoded_entries), columns.indexes[:]
        if not (
            count == len(columns.types) == len(columns.terms) == len(columns.data) == len(indexes)
            and indexes == list(range(indexes[0], indexes[0] + count))
        ):
            return []
        return list(map(Entry, columns.types, columns.terms, indexes, columns.data, strict=True))


def read_run(data: Data, offset: int, crc: int) -> Run | None:
    """Decode the run at `offset`, given the running `crc`. Returns None for the slow path."""
    try:
        records, ends = _records(data, offset)
        columns = RecordColumns.FromString(b"".join(records))
        kinds = bytes(columns.types[:])
        if (snapshot_at := kinds.find(SNAPSHOT)) >= 0:
            records, ends = records[:snapshot_at], ends[:snapshot_at]
            columns = RecordColumns.FromString(b"".join(records))
            kinds = bytes(columns.types[:])
        bodies = columns.data[:]
        entries = list(compress(bodies, kinds.translate(_IS_ENTRY)))
    except DecodeError, ProtobufDecodeError, ValueError:
        return None
    count = len(entries)
    if not (
        count
        and len(records) == len(kinds) == len(bodies) == count + kinds.count(STATE)
        and list(accumulate(bodies, extend_crc, initial=crc))[1:] == columns.crcs[:]
    ):
        return None
    last = kinds.rfind(ENTRY)
    batch_before = kinds.rfind(bytes((ENTRY, STATE)), 0, last)  # the previous batch's last entry
    return Run(
        entries,
        last_state=bodies[kinds.rfind(STATE)] if count < len(kinds) else None,
        crc=columns.crcs[-1],
        end=offset + ends[-1] * LENGTH_BYTES,
        entries_end=offset + ends[last] * LENGTH_BYTES,
        flushed=offset + ends[batch_before] * LENGTH_BYTES if batch_before >= 0 else 0,
    )


def _records(data: Data, offset: int) -> tuple[tuple[bytes, ...], list[int]]:
    """Return a run's records, and their frames' ends in 8-byte words from `offset`.

    Returns nothing if the file ends within the run. This loop is the only Python code that runs per
    record, so it just builds a format with which `struct` cuts out all records in one call.
    """
    if offset + RUN_BYTES > len(data):
        return (), []
    words = array("Q", data[offset : offset + RUN_BYTES])
    formats: list[str] = []
    ends: list[int] = []
    end, stop = 0, len(words)
    previous, frame_format, frame_words = -1, "", 0
    while end < stop:
        if (field := words[end]) != previous:
            previous = field
            frame_format, frame_words = _frame(field)
        end += frame_words
        formats.append(frame_format)
        ends.append(end)
    if offset + end * LENGTH_BYTES > len(data):
        return (), []
    return Struct("".join(formats)).unpack_from(data, offset), ends


@lru_cache(maxsize=1024)
def _frame(field: int) -> tuple[str, int]:
    """Return the `struct` format of a frame with this length field, and its size in words."""
    length, padding = frame_sizes(field)
    if not length:
        raise DecodeError("the end of the WAL")
    return f"{LENGTH_BYTES}x{length}s{padding}x", 1 + (length + padding) // LENGTH_BYTES
