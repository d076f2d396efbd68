"""Distinguishes a torn write at the end of the WAL from corruption.

A write that a power loss interrupted was never acknowledged, and may be truncated. The same bytes
in the middle of the WAL are followed by acknowledged entries, which truncation would silently lose.
So only what a torn write can look like is accepted.

Disks write 512-byte sectors atomically, segments are preallocated as zeros, and frames are 8-byte
aligned. So for a torn record:

    T1  an unwritten sector is zero throughout the record's part of it;
    T2  the length field is correct or zero, and correct if the record's first bytes exist;
    T3  it belongs to the last batch. A batch is entries and optionally a state, and is fsynced
        before the next is written, unless it has only a state. So the sequence entry, state,
        anything else never follows a torn write.

T1 is stock etcd's rule. Alone it misreads a corrupt record with 1 KB of zeros in its value, or a
corrupt length field, as torn. T2 and T3 reject those.

Source: docs/facts/disk.md, "Torn writes".
"""

import re
from collections.abc import Iterator
from mmap import mmap
from typing import Final

from kvorum.errors import DecodeError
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

SECTOR_BYTES: Final = 512
Data = bytes | mmap

_HEAD = re.compile(
    rb"\x08([\x01\x02\x03\x05])\x10[\x80-\xff]{0,4}[\x00-\x7f]\x1a([\x80-\xff]{0,7}[\x00-\x7f])"
)
"""A record up to its data. The groups are its type and the varint of the data's length."""
_RECORD_START = re.compile(rb"\x08[\x02\x03\x05]\x10")
_CHUNK_BYTES: Final = 1 << 20
_ZEROS: Final = bytes(_CHUNK_BYTES)
_HEAD_BYTES_MAX: Final = 2 + 6 + 1 + 8


def damage_of_record(data: Data, offset: int, reason: str) -> str | None:
    """Return why the unreadable frame at `offset` cannot be a torn write, or None.

    Args:
        data: the last segment.
        offset: the frame's start; its length field is not zero.
        reason: the record's error.
    """
    length, padding = frame_sizes(LENGTH.unpack_from(data, offset)[0])
    start = offset + LENGTH_BYTES
    stop = start + length + padding
    declared = _declared_length(data, start)
    if declared is not None and declared != length:
        return f"a length field says {length} where the record says {declared}"
    if stop > len(data):
        return None
    if not _has_empty_sector(data, start, stop):
        return reason
    is_entry = data[start : start + 2] == b"\x08\x02"  # the field `type` is ENTRY
    if _is_followed_by_later_batch(_kinds_behind(data, stop), is_entry=is_entry):
        return f"{reason}, and acknowledged records follow"
    return None


def damage_of_end(data: Data, offset: int) -> str | None:
    """Return why the zero length field at `offset` cannot be the WAL's end, or None."""
    written_at = first_written(data, offset)
    if written_at is None:
        return None
    if written_at < _sector_end(offset):
        return "a length field is zero and a record follows"
    if _is_followed_by_later_batch(_kinds_behind(data, offset), is_entry=False):
        return "sectors are empty and acknowledged records follow"
    return None


def first_written(data: Data, offset: int) -> int | None:
    """Return the offset of the first nonzero byte from `offset` on, or None.

    Cost: 0.3 ms per MiB. A regular expression takes ten times as long.
    """
    for place in range(offset, len(data), _CHUNK_BYTES):
        chunk = data[place : place + _CHUNK_BYTES]
        if chunk != _ZEROS[: len(chunk)]:
            return place + len(chunk) - len(chunk.lstrip(b"\0"))
    return None


def _sector_end(offset: int) -> int:
    return (offset // SECTOR_BYTES + 1) * SECTOR_BYTES


def _declared_length(data: Data, start: int) -> int | None:
    """Return a record's length according to its own fields, if its header is valid.

    Returns None if the header reaches into an empty sector, since it may then be torn.
    """
    match = _HEAD.match(data, start, min(len(data), start + _HEAD_BYTES_MAX))
    edge = _sector_end(start)
    if match is None or (match.end() > edge and not any(data[edge : edge + SECTOR_BYTES])):
        return None
    length = 0
    for digit in reversed(match[2]):  # the varint of the data's length
        length = length << 7 | digit & 0x7F
    return match.end() - start + length


def _has_empty_sector(data: Data, start: int, stop: int) -> bool:
    while start < stop:
        end = min(stop, _sector_end(start))
        if not any(data[start:end]):
            return True
        start = end
    return False


def _kinds_behind(data: Data, offset: int) -> list[int]:
    """Return the types of the records after `offset`. Some may be missed, but none invented.

    Once the running CRC breaks, records count only if they reach the WAL's end: a stored value
    may look like WAL records, but cannot have the CRCs of what follows it here.
    """
    kinds, offset = _chain(data, offset)
    written = first_written(data, offset)
    if written is None:
        return kinds
    for match in _RECORD_START.finditer(data, written):
        start = match.start() - LENGTH_BYTES
        if start % 8 == 0 and start >= offset:
            last_kinds, end = _chain(data, start)
            if last_kinds and first_written(data, end) is None:
                return kinds + last_kinds
    return kinds


def _chain(data: Data, offset: int) -> tuple[list[int], int]:
    """Return the types and the end of the CRC-chained records at `offset`."""
    kinds: list[int] = []
    crc: int | None = None
    for kind, stored, body, stop in _frames(data, offset):
        if kind not in {METADATA, ENTRY, STATE, SNAPSHOT, CRC}:
            break
        if crc is not None and extend_crc(crc, body) != stored:
            break
        crc = stored
        kinds.append(kind)
        offset = stop
    return kinds, offset


def _frames(data: Data, offset: int) -> Iterator[tuple[int, int, bytes, int]]:
    """Yield `(type, crc, data, end offset)` of each parsable frame from `offset` on."""
    while offset + LENGTH_BYTES <= len(data):
        try:
            length, padding = frame_sizes(LENGTH.unpack_from(data, offset)[0])
            start = offset + LENGTH_BYTES
            offset = start + length + padding
            if length == 0 or offset > len(data):
                return
            kind, crc, body = parse_record(data[start : start + length])
        except DecodeError:
            return
        yield kind, crc, body, offset


def _is_followed_by_later_batch(kinds: list[int], *, is_entry: bool) -> bool:
    """Return whether `kinds`, the types after a bad record, break T3.

    If that record `is_entry`, its batch is known to be fsynced. A snapshot record is fsynced on its
    own, so it counts as a batch.
    """
    entry_seen, batch_over = is_entry, False
    for kind in kinds:
        if batch_over or kind in {METADATA, CRC} or (kind == SNAPSHOT and entry_seen):
            return True
        if kind == ENTRY:
            entry_seen = True
        elif entry_seen or kind == SNAPSHOT:
            batch_over = True
    return False
