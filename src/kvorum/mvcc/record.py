"""The key index's record of one key, as a single byte string.

A store has around 10^6 keys, most with one or a few revisions. One string per key takes half the
memory of separate objects, is invisible to the garbage collector, and is what `saved_index` stores.

    put once, no earlier revision  row key of the put
    everything else                row key of the newest revision; `t` for a tombstone, else zero;
                                   create revision, version (8 bytes each; zeros for a tombstone);
                                   the older row keys, oldest first, 18 bytes each: a tombstone's
                                   as it is, a put's padded with a zero byte

The form is canonical: equal revisions give equal records. With many older row keys the record has
only `ELSEWHERE`, and they are in `KeyIndex.histories`.
"""

from struct import Struct
from typing import Final

from kvorum.mvcc.revision import PUT_ROW_BYTES, TOMBSTONE_MARK, TOMBSTONE_ROW_BYTES

OLDER_BYTES: Final = TOMBSTONE_ROW_BYTES
PUT_PADDING: Final = b"\0"
FIRST_VERSION: Final = (1).to_bytes(8, "big")
TOMBSTONE_NUMBERS: Final = bytes(16)
ELSEWHERE: Final = b"+"

COPIED_BYTES_MAX: Final = 8 * OLDER_BYTES
"""The most bytes of older rows that are inline, where every put copies them.

A hot key's history moves to a bytearray, which grows in place.
"""

MARK_AT: Final = PUT_ROW_BYTES
CREATE_AT: Final = TOMBSTONE_ROW_BYTES
VERSION_AT: Final = CREATE_AT + 8
OLDER_AT: Final = VERSION_AT + 8


_HEAD: Final = Struct(f">{PUT_ROW_BYTES}sxQQ")
_NUMBERS: Final = Struct(f">{CREATE_AT}xQQ")
put_head: Final = _HEAD.pack
"""`put_head(row, create, version)` packs a put's record, up to the older rows."""
numbers_of: Final = _NUMBERS.unpack_from
"""Unpacks the create revision and version of a long-form record; zeros for a tombstone."""


def is_alive(record: bytes) -> bool:
    """Return whether the newest revision is a put."""
    return record[MARK_AT:CREATE_AT] != TOMBSTONE_MARK


def create_of(record: bytes) -> int:
    """Return the create revision of a live key."""
    if len(record) == PUT_ROW_BYTES:
        return int.from_bytes(record[:8], "big")
    return int.from_bytes(record[CREATE_AT:VERSION_AT], "big")


def version_of(record: bytes) -> int:
    """Return the version of a live key."""
    if len(record) == PUT_ROW_BYTES:
        return 1
    return int.from_bytes(record[VERSION_AT:OLDER_AT], "big")


def first_known(row: bytes, create: int, version: int) -> bytes:
    """Return the record of a key whose oldest remaining row is the put `row`."""
    numbers = create.to_bytes(8, "big") + version.to_bytes(8, "big")
    return without_older(row + PUT_PADDING + numbers)


def without_older(head: bytes) -> bytes:
    """Return the canonical record of a key with only the revision in `head`."""
    if head[CREATE_AT:OLDER_AT] == head[:8] + FIRST_VERSION:
        return head[:PUT_ROW_BYTES]
    return head


def assembled(head: bytes, older: bytes) -> tuple[bytes, bytes]:
    """Return a key's record, and the older rows that do not fit inline."""
    if not older:
        return without_older(head), b""
    return (head + older, b"") if len(older) <= COPIED_BYTES_MAX else (head + ELSEWHERE, older)


def as_older(record: bytes) -> bytes:
    """Return a record's newest row key, in the form that it has among older rows."""
    return record[:OLDER_BYTES] if len(record) > PUT_ROW_BYTES else record + PUT_PADDING


def row_of(older: bytes | bytearray, position: int) -> bytes:
    """Return older row key number `position`, with its tombstone mark if it has one."""
    row = older[position * OLDER_BYTES : (position + 1) * OLDER_BYTES]
    return bytes(row.removesuffix(PUT_PADDING))


def inline_rows(record: bytes) -> list[bytes]:
    """Return the older row keys of a record that has them inline."""
    rows = []
    for at in range(OLDER_AT, len(record), OLDER_BYTES):
        rows.append(record[at : at + (OLDER_BYTES if record[at + MARK_AT] else PUT_ROW_BYTES)])
    return rows


def count_before(older: bytes | bytearray, bound: bytes) -> int:
    """Count the older row keys below `bound`."""
    low, high = 0, len(older) // OLDER_BYTES
    if older[-OLDER_BYTES:] < bound:
        return high
    while low < high:
        middle = (low + high) // 2
        if older[middle * OLDER_BYTES : (middle + 1) * OLDER_BYTES] < bound:
            low = middle + 1
        else:
            high = middle
    return low
