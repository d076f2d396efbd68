"""Worker that writes a dense copy to the given descriptor; see `kvorum.storage.online_defrag`."""

import os
import sys
from collections.abc import Iterator
from functools import partial
from typing import Final

from kvorum.server.workers.worker import run_worker, watch_input
from kvorum.storage.bbolt import BoltFile, write_bolt
from kvorum.storage.bbolt.packed_rows import PackedRows
from kvorum.storage.buckets import BUCKETS, Bucket

SYNC_BYTES: Final = 32 << 20
"""Gigabytes of dirty pages would stall every fsync on that disk, also the WAL's."""


def main(arguments: list[str]) -> int:
    return run_worker(_copy, arguments)


def _copy(source: BoltFile, arguments: list[str]) -> None:
    buckets = [(bucket.name, partial(_rows, source, bucket)) for bucket in BUCKETS]
    with open(int(arguments[0]), "wb") as file:
        synced_bytes = 0
        for size_bytes in write_bolt(file, buckets, stamp=source.stamp):
            if size_bytes - synced_bytes >= SYNC_BYTES:
                os.fdatasync(file.fileno())
                synced_bytes = size_bytes


def _rows(source: BoltFile, bucket: Bucket) -> Iterator[PackedRows]:
    """Yield a bucket's rows, as long as the member wants the result."""
    check = watch_input()  # it raises once the member has closed our stdin
    for rows in source.packed_rows(bucket.name):
        check()
        yield rows


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
