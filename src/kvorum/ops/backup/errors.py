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
    """Turn the errors of a store's library into StoreError."""
    try:
        yield
    except (KvorumError, AssertionError, AttributeError, NameError):
        raise  # the last three are bugs: retrying would hide them for ever
    except Exception as error:  # each library has errors of its own
        reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        raise StoreError(f"the store {url}: {reason or type(error).__name__}") from error


def part_of(name: str) -> str:
    """Where a file is written first. Two may write the same one."""
    return f"{name}.{secrets.token_hex(4)}{PART}"


def install_hint(extra: str) -> str:
    """Say how to install an extra. It names a path, because Kvorum is in no package index."""
    return f"a package is missing; in Kvorum's source folder, run: pip install '.[{extra}]'"
