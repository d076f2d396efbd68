"""Worker that hashes a live database: `python -m kvorum.server.workers.hash DB IGNORED...`.

It prints the hash of all buckets, without the named keys of the bucket `meta`. See `workers.pool`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

from kvorum.mvcc.hashing import hash_buckets
from kvorum.server.workers.worker import STDOUT, run_worker, signal_ready, watch_input
from kvorum.storage.buckets import BUCKETS, META, Bucket
from kvorum.storage.files import Row
from kvorum.storage.lmdb_file import LmdbFile


def main(arguments: list[str]) -> int:
    path, *ignored = arguments
    names = {name.encode() for name in ignored}
    return run_worker(lambda: _print_hash(Path(path), names))


def _print_hash(path: Path, ignored: set[bytes]) -> None:
    with LmdbFile.open(path, live=True) as source:
        signal_ready()
        value = _hash(source, ignored)
    os.write(STDOUT, b"%d" % value)


def _hash(source: LmdbFile, ignored: set[bytes]) -> int:
    check = watch_input()
    return hash_buckets((bucket, _rows(source, bucket, ignored, check)) for bucket in BUCKETS)


def _rows(
    source: LmdbFile, bucket: Bucket, ignored: set[bytes], check: Callable[[], None]
) -> Iterator[list[Row]]:
    for rows in source.rows(bucket.name):
        check()
        yield [row for row in rows if row[0] not in ignored] if bucket is META else rows


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
