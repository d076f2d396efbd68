"""How long a remote store may take for an upload."""

from typing import Final

BYTES_PER_S_MIN: Final = 32 << 10
"""A slower upload counts as stalled."""
LAST_STEP_S_MIN: Final = 30.0
LAST_STEP_S_MAX: Final = 900.0
"""Source: AWS's reference of CompleteMultipartUpload, which may take "several minutes"."""


def last_step_s(size_bytes: int) -> float:
    """Return the time for a request in which the server may join or write out the whole file."""
    return min(LAST_STEP_S_MIN + size_bytes / BYTES_PER_S_MIN, LAST_STEP_S_MAX)
