"""Keeps an online defragmentation from filling the disk, which would stop the member."""

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvorum.wal.segments import SEGMENT_BYTES

_MIB: Final = 1 << 20
RESERVE_BYTES: Final = 16 * _MIB
"""For the writes that arrive between two checks."""


class DiskSpace:
    """Checks that the unwritten part of a copy fits, and leaves a reserve.

    The worker writes in bursts, so it would be too late to act once little is free.
    """

    def __init__(self, database: Path, copy: Path, wal_dir: Path | None) -> None:
        self._database = database
        self._copy = copy
        self._wal_dir = wal_dir
        self._copy_bytes = 0

    def check(self, in_use_bytes: int, uncommitted_bytes: int) -> None:
        """Raise OSError if the copy must be discarded. It may block."""
        # The copy keeps the pages of rows that a compaction deletes meanwhile.
        self._copy_bytes = unwritten = max(self._copy_bytes, in_use_bytes)
        # A batch can be larger than the reserve, and its commit does not wait for a check.
        directory, reserve = self._database.parent, RESERVE_BYTES + uncommitted_bytes
        if self._wal_dir is not None and self._wal_dir.stat().st_dev == directory.stat().st_dev:
            # Its next segment is preallocated, and a small copy ends before that is full.
            reserve += min(SEGMENT_BYTES, self._copy_bytes)
        free = shutil.disk_usage(directory).free  # first, or a burst could be counted twice
        with suppress(FileNotFoundError):
            unwritten = max(0, unwritten - self._copy.stat().st_size)
        if free < unwritten + reserve:
            raise OSError(
                f"not enough disk space for {self._database}: defragmentation needs up to"
                f" {-(-unwritten // _MIB)} MiB, plus {reserve // _MIB} MiB for writes meanwhile,"
                f" and {free // _MIB} MiB are free; free some space, or stop the member and run"
                " `etcdutl defrag`, which needs no reserve"
            )
