"""One measure for many small requests and for a few large ones."""

from typing import Final

BYTES_PER_REQUEST: Final = 10_000
"""Transferring this much counts as one more request."""


def load_of(reads: int, writes: int, size_bytes: int) -> float:
    return reads + writes + size_bytes / BYTES_PER_REQUEST
