"""Worker that streams a snapshot to stdout: `HEAD` and its blocks, then the database.

Its argument is a `Format`. Exit code 0 means that all of it was written.
"""

import os
import sys
from enum import StrEnum
from struct import Struct
from typing import Final

from kvorum.cluster.file_membership import encode_membership
from kvorum.server.workers.worker import STDOUT, run_worker, watch_input
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.buckets import (
    CONF_STATE,
    CONSISTENT_INDEX,
    META,
    TERM,
    decode_u64,
)
from kvorum.storage.snapshot_stream import SnapshotStream

HEAD: Final = Struct("<QQQII")
"""Database size, consistent index, term, and the lengths of the two blocks that follow.

The blocks are the configuration (JSON, as in the bucket `meta`) and the membership (as in a Raft
snapshot).
"""


class Format(StrEnum):
    """The format of a streamed database."""

    SNAPSHOT = "snapshot"
    """bbolt and its SHA-256, for a client."""
    BBOLT = "bbolt"
    """For a member."""


def main(arguments: list[str]) -> int:
    return run_worker(_write_snapshot, arguments)


def _write_snapshot(source: BoltFile, arguments: list[str]) -> None:
    stream = SnapshotStream(source, tick=watch_input())  # aborts if the member closes stdin
    _write_head(source, stream.size_bytes)
    for chunk in stream.chunks() if Format(arguments[0]) is Format.SNAPSHOT else stream.database():
        _write_all(chunk)


def _write_head(source: BoltFile, size_bytes: int) -> None:
    index, term = (
        decode_u64(source.get(META.name, name) or bytes(8)) for name in (CONSISTENT_INDEX, TERM)
    )
    conf_state = source.get(META.name, CONF_STATE) or b"{}"
    membership = encode_membership(source)
    _write_all(HEAD.pack(size_bytes, index, term, len(conf_state), len(membership)))
    _write_all(conf_state + membership)


def _write_all(data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(STDOUT, rest) :]


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
