"""Worker that prints the hash of all buckets, without the given keys of the bucket `meta`."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator

from kvorum.mvcc.hashing import hash_buckets
from kvorum.server.workers.worker import STDOUT, read_rows, run_worker
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.buckets import BUCKETS, META, Bucket
from kvorum.storage.files import Row


def main(arguments: list[str]) -> int:
    return run_worker(_print_hash, arguments)


def _print_hash(source: BoltFile, names: list[str]) -> None:
    ignored = {name.encode() for name in names}
    value = hash_buckets((bucket, _rows(source, bucket, ignored)) for bucket in BUCKETS)
    os.write(STDOUT, b"%d" % value)


def _rows(source: BoltFile, bucket: Bucket, ignored: set[bytes]) -> Iterator[list[Row]]:
    for rows in read_rows(source, bucket):
        yield [row for row in rows if row[0] not in ignored] if bucket is META else rows


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
