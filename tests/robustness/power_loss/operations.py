"""Reads the record that `disk.c` makes of what happened to the files of a disk."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from struct import Struct
from typing import Final

WRITE: Final = "w"  # `data` at `place`
RESIZE: Final = "t"  # to `place` bytes; new ones are zero
FLUSHED: Final = "s"  # a file or folder, with what was recorded before `place`
NOT_FLUSHED: Final = "f"  # the same, and it failed
OPEN: Final = "c"  # makes the file if it is not there
MAKE_FOLDER: Final = "d"
REMOVE: Final = "u"  # a file or folder
RENAME: Final = "r"  # to the path in `data`

_HEAD: Final = Struct("=cqII")


@dataclass(frozen=True, slots=True)
class Operation:
    kind: str
    path: str
    """As seen from the watched folder, which is the empty path itself."""
    place: int
    data: bytes
    end: int
    """The record up to this operation has so many bytes."""


def read_operations(log: Path) -> Iterator[Operation]:
    """Every operation, in the order in which they happened."""
    record = log.read_bytes()
    at = 0
    while at < len(record):
        kind, place, path_bytes, data_bytes = _HEAD.unpack_from(record, at)
        path_end = at + _HEAD.size + path_bytes
        path = record[at + _HEAD.size : path_end].decode()
        at = path_end + data_bytes
        yield Operation(kind.decode(), path, place, record[path_end:at], at)
