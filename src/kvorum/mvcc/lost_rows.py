"""Finds the rows that the key index has and the database lacks, as after a lost write."""

import sys
from collections.abc import Generator
from contextlib import suppress
from typing import Final

from kvorum.errors import CorruptionError
from kvorum.mvcc.index import KeyIndex
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import KEY

STEP_KEYS: Final = 100


def mark_lost_rows(index: KeyIndex, backend: Backend) -> Generator[int]:
    """Read every row of the index. Each step yields how many it gave to `Backend.mark_lost`."""
    start: bytes | None = b""
    while start is not None:
        keys, start = index.known_keys(start, b"", STEP_KEYS)  # b"": no upper bound
        lost_count = 0
        for key in keys:
            for row in index.rows_since(key, bound=b"", count_max=sys.maxsize) or ():  # all of them
                with suppress(CorruptionError):  # the backend has reported it
                    if backend.get(KEY, row) is None:
                        backend.mark_lost(row)
                        lost_count += 1
        yield lost_count
