"""Worker that copies a live database compactly: `python -m kvorum.server.workers.defrag DB COPY`.

It copies one read transaction, then the rows added to the bucket `key` meanwhile, until few are
left for the member to replay. See `workers.pool` and `kvorum.storage.online_defrag`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from kvorum.server.workers.worker import run_worker, signal_ready, watch_input
from kvorum.storage.buckets import KEY, TABLES
from kvorum.storage.bulk import BulkWriter
from kvorum.storage.lmdb_file import LmdbFile

FEW_ROWS: Final = 10_000
PASSES_MAX: Final = 10


def main(arguments: list[str]) -> int:
    used, copy = map(Path, arguments)
    return run_worker(lambda: _copy(used, copy, watch_input()))


def _copy(used: Path, copy: Path, check: Callable[[], None]) -> None:
    check()  # a killed member may have restarted and cleaned up already
    with ExitStack() as stack:
        with LmdbFile.open(used, live=True) as source:
            writer = stack.enter_context(BulkWriter(copy, layout=source.layout))
            original = used.stat()  # the member checks only this first opening
            signal_ready()
            newest = _copy_all(source, writer, check)
        for _ in range(PASSES_MAX):
            count, newest = _copy_added(used, original, newest, writer, check)
            if count <= FEW_ROWS:
                break
        writer.finish()


def _copy_all(source: LmdbFile, writer: BulkWriter, check: Callable[[], None]) -> bytes:
    """Copy every row. Returns the highest key of the bucket `key`."""
    newest = b""
    for bucket in TABLES:
        for rows in source.rows(bucket.name):
            check()
            writer.add(bucket, rows)
            if bucket is KEY:
                newest = rows[-1][0]
    return newest


def _copy_added(
    used: Path,
    original: os.stat_result,
    newest: bytes,
    writer: BulkWriter,
    check: Callable[[], None],
) -> tuple[int, bytes]:
    """Copy the rows after `newest`. Returns their count and the new highest key."""
    count = 0
    with LmdbFile.open(used, live=True) as source:
        if not os.path.samestat(original, used.stat()):
            raise OSError(f"{used} was replaced during the copy")
        for rows in source.rows(KEY.name, newest + b"\0"):
            check()
            writer.add(KEY, rows)
            count += len(rows)
            newest = rows[-1][0]
    return count, newest


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
