"""Reads hundreds of records at once: a start reads up to a segment more than it needs.

Encoded messages, one behind the other, are one message whose fields repeat. So the protobuf library
reads a run of records in one call, and their entries in another. Every checksum is compared.

This is only a short cut. It knows good entries and states. `reader` takes all else record by
record, and tells what is wrong.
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
from kvorum.wal.records import ENTRY, LENGTH_BYTES, PADDING_FLAG, STATE, extend_crc
from kvorum.wal.torn_write import Data

RUN_BYTES: Final = 64 * 1024
"""The records of a run begin within so many bytes. Its copies fit into a processor's cache."""

_HALVES: Final = Struct("<II")
_HIGH_HALF: Final = [flag >> 32 for flag in PADDING_FLAG]
_IS_ENTRY: Final = bytes([kind == ENTRY for kind in range(256)])


@dataclass(slots=True)
class Run:
    """Entries with data whose indexes follow each other, and the states between them."""

    columns: EntryColumns
    last_entry: bytes
    last_state: bytes | None
    crc: int
    """The running checksum behind the run."""
    end: int
    entries_end: int
    """Where the last entry ends."""
    flushed: int
    """As `LogEnd.flushed`; 0: the run does not tell."""

    def entries(self) -> list[Entry]:
        columns = self.columns
        return list(map(Entry, columns.types, columns.terms, columns.indexes, columns.data))


def read_run(data: Data, offset: int, crc: int) -> Run | None:
    """The run that begins at `offset`, behind the running checksum `crc`. None: look closer."""
    records, ends = _records(data, offset)
    try:
        found = RecordColumns.FromString(b"".join(records))
        kinds, bodies = bytes(found.types[:]), found.data[:]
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
    """The records of a run, and where each frame ends. Nothing, if the log ends before the run."""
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
