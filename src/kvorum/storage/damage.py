"""What counts as a damaged row, beyond a wrong checksum, and the error that has the row."""

# A worker starts faster without protobuf, which only rows without a checksum need.
lazy from google.protobuf.message import DecodeError

from kvorum.errors import CorruptionError
lazy from kvorum.proto.kv_pb2 import KeyValue


class DamagedRowError(CorruptionError):
    """A row of the database is damaged. `row` has the damaged bytes, and is not for a log."""

    row: tuple[bytes, bytes]


def is_key_value(stored: bytes) -> bool:
    """Return whether a value of the bucket `key` parses, as the empty one of a bump does."""
    try:
        KeyValue.FromString(stored)
    except DecodeError:
        return False
    return True
