"""Revisions as row keys of the `key` bucket.

A row key has 17 bytes: main revision (int64, big-endian), `_`, sub revision (int64, big-endian). A
tombstone has an 18th byte, `t`. Row keys sort like revisions, so the index stores them as they are.

Source: docs/facts/disk.md, "Revisions".
"""

from typing import Final

from kvorum.storage.damage import ADVICE, DamageError

TOMBSTONE_MARK: Final = b"t"
_SEPARATOR: Final = ord("_")
PUT_ROW_BYTES: Final = 17
TOMBSTONE_ROW_BYTES: Final = 18

NEVER_COMPACTED = -1
"""The compact revision of a store that was never compacted, as HashKV reports it."""

# Most transactions change a handful of keys.
_SUFFIXES: Final = [b"_" + sub.to_bytes(8, "big") for sub in range(256)]
_TOMBSTONE_ENDS = [bytes((low,)) + TOMBSTONE_MARK for low in range(256)]


def sub_suffix(sub: int) -> bytes:
    """Return the part of a row key after the main revision."""
    return _SUFFIXES[sub] if sub < 256 else b"_" + sub.to_bytes(8, "big")


def tombstone_rows(main_bytes: bytes, first: int, count: int) -> list[bytes]:
    """Return the row keys of `count` deletes in one revision, from sub revision `first`."""
    head, last = main_bytes + b"_", first + count
    if count < len(_TOMBSTONE_ENDS):
        return [head + sub.to_bytes(8, "big") + TOMBSTONE_MARK for sub in range(first, last)]
    rows = []
    for high in range(first >> 8, (last - 1 >> 8) + 1):
        block = head + high.to_bytes(7, "big")
        rows += [block + end for end in _TOMBSTONE_ENDS]
    skipped = first & 0xFF
    return rows[skipped : skipped + count]


def row_key(main: int, sub: int = 0) -> bytes:
    """Return the row key of a put at this revision."""
    return main.to_bytes(8, "big") + sub_suffix(sub)


def first_row(main: int) -> bytes:
    """Return the lower bound of the row keys of revision `main`."""
    return main.to_bytes(8, "big")


def main_of(row: bytes) -> int:
    """Return the main revision of a row key."""
    return int.from_bytes(row[:8], "big")


def is_tombstone(row: bytes) -> bool:
    return len(row) == TOMBSTONE_ROW_BYTES


def check_row(row: bytes) -> None:
    """Validate a row key from a file that may be corrupt.

    Raises:
        CorruptionError: it is malformed.
    """
    has_size = len(row) == PUT_ROW_BYTES or row[PUT_ROW_BYTES:] == TOMBSTONE_MARK
    # Neither revision is negative.
    if not (has_size and row[0] < 0x80 and row[8] == _SEPARATOR and row[9] < 0x80):
        raise DamageError(
            "bucket key",
            offset=None,
            reason=f"{row.hex()} is not a revision",
            advice=ADVICE,
        )
