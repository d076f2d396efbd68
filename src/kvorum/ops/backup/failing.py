"""How stores fail, and what they have in common."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvorum.errors import KvorumError

PART: Final = ".part"
"""At the end of a name: not whole yet."""
MANIFEST: Final = "manifest.json"
"""Written last into a backup's folder: with it, the backup exists."""


class StoreError(KvorumError):
    """A store did not do what was asked: it is gone, full, or lets us not in."""


@contextmanager
def failures_told(url: str) -> Iterator[None]:
    """Turn whatever a store's library raises into a StoreError."""
    try:
        yield
    except KvorumError:
        raise
    except Exception as error:  # each library has errors of its own
        reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        raise StoreError(f"the store {url}: {reason or type(error).__name__}") from error


def part_of(name: str) -> str:
    """Where a file is written first. Two may write the same one."""
    return f"{name}.{secrets.token_hex(4)}{PART}"
