"""The errors of a damaged database, and what counts as a damaged row without a checksum."""

from pathlib import Path
from typing import Final

# A worker starts faster without protobuf, which only rows without a checksum need.
lazy from google.protobuf.message import DecodeError

from kvorum.errors import CorruptionError
lazy from kvorum.proto.kv_pb2 import KeyValue

ADVICE: Final = "see docs/operate/damaged-member.md, or use another copy of the database"


class DamageError(CorruptionError):
    """A database is damaged or lost, so a member may take a peer's in its place.

    A sound database that does not fit the WAL is no such case: an operator has to know why.
    """


class DamagedRowError(DamageError):
    """A row of the database is damaged. `row` has the damaged bytes, and is not for a log."""

    row: tuple[bytes, bytes]


def unreadable(path: Path, offset: int) -> DamageError:
    """Return the error for EIO."""
    return DamageError(path, offset, "cannot be read: Input/output error", ADVICE)


def is_key_value(stored: bytes) -> bool:
    """Return whether a value of the bucket `key` parses. That of `--bump-revision`, b"", does."""
    try:
        KeyValue.FromString(stored)
    except DecodeError:
        return False
    return True
