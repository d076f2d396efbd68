"""The fast path of WAL replay: decodes hundreds of records per call.

Concatenated protobuf messages parse as one message with repeated fields. So one call decodes a run
of records and another their entries. Every CRC is still checked.

It only accepts valid entry and state records, and ends a run before a snapshot record. `reader`
handles everything else record by record, and reports errors.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import accumulate, compress
from struct import Struct
from typing import Final

from google.protobuf.message import DecodeError as ProtobufDecodeError

from kvorum.proto.raftpb import Entry
from kvorum.proto.wal_pb2 import EntryColumns, RecordColumns
from kvorum.wal.records import ENTRY, LENGTH_BYTES, PADDING_FLAG, SNAPSHOT, STATE, extend_crc
from kvorum.wal.torn_write import Data

RUN_BYTES: Final = 64 * 1024
"""The records of a run start within this many bytes, so that its copies fit the CPU cache."""

_HALVES: Final = Struct("<II")
_HIGH_HALF: Final = [flag >> 32 for flag in PADDING_FLAG]
_IS_ENTRY: Final = bytes([kind == ENTRY for kind in range(256)])


@dataclass(slots=True)
class Run:
    """Consecutive entries with data, and the state records between them."""

    columns: EntryColumns
    last_entry: bytes
    last_state: bytes | None
    crc: int
    """The running CRC after the run."""
    end: int
    entries_end: int
    """The offset after the last entry."""
    flushed: int
    """See `WalEnd.flushed`; 0 if the run does not determine it."""

    def entries(self) -> list[Entry]:
        columns = self.columns
        return list(map(Entry, columns.types, columns.terms, columns.indexes, columns.data))


def read_run(data: Data, offset: int, crc: int) -> Run | None:
    """Decode the run at `offset`, given the running `crc`. Returns None for the slow path."""
    records, ends = _records(data, offset)
    try:
        found = RecordColumns.FromString(b"".join(records))
        kinds = bytes(found.types[:])
        if (before := kinds.find(SNAPSHOT)) >= 0:
            del records[before:], ends[before:]
            found = RecordColumns.FromString(b"".join(records))
            kinds = bytes(found.types[:])
        bodies = found.data[:]
        entries = list(compress(bodies, kinds.translate(_IS_ENTRY)))
        columns = EntryColumns.FromString(b"".join(entries))
    except (ProtobufDecodeError, ValueError):
        return None
    count, indexes = len(entries), columns.indexes[:]
    if not (
        len(records) == len(kinds) == len(bodies) == count + kinds.count(STATE)
        and 0 < count == len(columns.types) == len(columns.terms) == len(columns.data)
        and indexes
        and indexes == list(range(indexes[0], indexes[0] + count))
        and list(accumulate(bodies, extend_crc, initial=crc))[1:] == found.crcs[:]
    ):
        return None
    last = kinds.rfind(ENTRY)
    batch_before = kinds.rfind(bytes((ENTRY, STATE)), 0, last)
    return Run(
        columns,
        last_entry=bodies[last],
        last_state=bodies[kinds.rfind(STATE)] if count < len(kinds) else None,
        crc=found.crcs[-1],
        end=ends[-1],
        entries_end=ends[last],
        flushed=ends[batch_before] if batch_before >= 0 else 0,
    )


def _records(data: Data, offset: int) -> tuple[list[bytes], list[int]]:
    """Return a run's records and frame ends, or nothing if the WAL ends within it."""
    unpack: Callable[[Data, int], tuple[int, int]] = _HALVES.unpack_from
    records: list[bytes] = []
    ends: list[int] = []
    stop, size = offset + RUN_BYTES, len(data)
    if stop + LENGTH_BYTES > size:
        return [], []
    while offset < stop:
        length, high = unpack(data, offset)
        start, padding = offset + LENGTH_BYTES, -length & 7
        offset = start + length + padding
        if not length or high != _HIGH_HALF[padding] or offset > size:
            return [], []
        records.append(data[start : start + length])
        ends.append(offset)
    return records, ends
