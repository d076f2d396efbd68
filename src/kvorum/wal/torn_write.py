"""Judges what stands behind the last readable record of a log: a torn write, or damage.

Why it matters. A write that was under way when the power failed was never acknowledged and may be
cut off. The same bytes in the middle of the log mean that acknowledged entries follow, and cutting
there would lose them without a word. So only what a torn write can look like is let pass.

What a torn write looks like. Disks write sectors of 512 bytes whole or not at all, segments are
full of zeros before use, and frames begin at multiples of 8. So

    T1  a sector that was not written is zero, all of the record's part of it;
    T2  a length field is right or zero, and it is right when the record's first bytes are there;
    T3  the record is part of the last batch. A batch is entries and perhaps a state, and is
        flushed before the next is written; only states alone are not flushed. Hence an entry, a
        state and something more, in this order, never stand behind a torn write.

T1 is stock etcd's rule; it takes a record with 1 KB of zeros in its value for torn wherever it
stands, and a length field that was damaged as well. T2 and T3 refuse these.

Source: docs/facts/disk.md, "Torn writes".
"""

from __future__ import annotations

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
_RECORD_START = re.compile(rb"\x08[\x02\x03\x05]\x10")
_PIECE_BYTES: Final = 1 << 20
_ZEROS: Final = bytes(_PIECE_BYTES)
_HEAD_BYTES_MAX: Final = 2 + 6 + 1 + 8


def damage_of_record(data: Data, offset: int, reason: str) -> str | None:
    """Why the frame at `offset`, which cannot be read, is no torn write; None: it can be one.

    Args:
        data: the last segment.
        offset: where the frame begins; its length field is not zero.
        reason: what is wrong with the record.
    """
    length, padding = frame_sizes(LENGTH.unpack_from(data, offset)[0])
    start = offset + LENGTH_BYTES
    stop = start + length + padding
    told = _told_length(data, start)
    if told is not None and told != length:
        return f"a length field says {length} where the record says {told}"
    if stop > len(data):
        return None
    if not _has_empty_sector(data, start, stop):
        return reason
    is_entry = data[start : start + 2] == b"\x08\x02"
    if _is_followed_by_later_batch(_kinds_behind(data, stop), is_entry=is_entry):
        return f"{reason}, and acknowledged records follow"
    return None


def damage_of_end(data: Data, offset: int) -> str | None:
    """Why the zero length field at `offset` is not the end of the log; None: it can be."""
    found = first_written(data, offset)
    if found is None:
        return None
    if found < _sector_end(offset):
        return "a length field is zero and a record follows"
    if _is_followed_by_later_batch(_kinds_behind(data, offset), is_entry=False):
        return "sectors are empty and acknowledged records follow"
    return None


def first_written(data: Data, offset: int) -> int | None:
    """Place of the first byte at or behind `offset` that is not zero; None: there is none.

    Cost: 0.3 ms a MiB. (A regular expression takes ten times as long, and this runs over 64 MB
    whenever a log is opened.)
    """
    for place in range(offset, len(data), _PIECE_BYTES):
        piece = data[place : place + _PIECE_BYTES]
        if piece != _ZEROS[: len(piece)]:
            return place + len(piece) - len(piece.lstrip(b"\0"))
    return None


def _sector_end(offset: int) -> int:
    """Where the sector ends that `offset` lies in."""
    return (offset // SECTOR_BYTES + 1) * SECTOR_BYTES


def _told_length(data: Data, start: int) -> int | None:
    """Length of a record by its own fields, when its first bytes are those of a record.

    None when these bytes lie in two sectors, for then they may be torn apart.
    """
    match = _HEAD.match(data, start, min(len(data), start + _HEAD_BYTES_MAX))
    if match is None or match.end() > _sector_end(start):
        return None
    length = 0
    for digit in reversed(match[2]):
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
    """Types of records that stand behind `offset`; some may be missed, none is made up.

    Where the chain of records breaks off, a later one is looked for that leads to the end of the
    log. Only such a one counts: a value that somebody stored may look like a piece of a log, but
    it cannot have the checksums of what follows it here.
    """
    kinds, offset = _chain(data, offset)
    written = first_written(data, offset)
    if written is None:
        return kinds
    for match in _RECORD_START.finditer(data, written):
        start = match.start() - LENGTH_BYTES
        if start % 8 == 0 and start >= offset:
            found, end = _chain(data, start)
            if found and first_written(data, end) is None:
                return kinds + found
    return kinds


def _chain(data: Data, offset: int) -> tuple[list[int], int]:
    """Types of the records at `offset` that hang together by their checksums, and their end."""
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
    """`(type, crc, data, offset behind)` of each frame from `offset` on that can be parsed."""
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
    """T3. `is_entry`: the record in question is one, so its batch is known to be flushed.

    A snapshot record is flushed by itself, so it is a batch too.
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
