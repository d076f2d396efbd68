"""Errors, file names and types common to all backup stores."""

import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from kvorum.errors import KvorumError
from kvorum.ops.backup.stores.url import StoreUrl

PART: Final = ".part"
"""The suffix of a file that is still being written."""
MANIFEST: Final = "manifest.json"
"""Written last into a backup's directory; it commits the backup."""
REASON_CHARS_MAX: Final = 500


class Upload(NamedTuple):
    """An unfinished upload, which takes space but is in no listing."""

    name: str
    """The temporary file, or the object that a multipart upload will become."""
    active_s: float
    """The Unix time at which it last grew."""
    is_alive: bool | None = None
    """Whether its writer still runs; None if the store cannot tell."""
    multipart_id: str = ""


class StoreError(KvorumError):
    """A store operation failed: the store is unreachable, full, or denies access."""


@contextmanager
def translate_store_errors(url: StoreUrl, request: str) -> Iterator[None]:
    """Translate the errors of a store's library into StoreError. `request` is like `read NAME`."""
    try:
        yield
    except KvorumError, AssertionError, AttributeError, NameError:
        raise  # the last three are bugs, which retrying would hide forever
    except Exception as error:  # each library has errors of its own
        reason = url.mask(_one_line(error)) or type(error).__name__
        raise StoreError(f"the store {url}: cannot {request}: {reason}") from error


def _one_line(error: Exception) -> str:
    text = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
    if code := getattr(error, "error_code", None):  # Azure's, whose other lines have the response
        text = text.partition("\n")[0] + f" ({getattr(code, 'value', code)})"
    elif isinstance(error, FileNotFoundError) and not error.strerror:  # it may be only a path
        text = f"not found: {text}"
    elif isinstance(error, TimeoutError):
        text = text or "timed out"
    text = re.sub(r"(?<=://)[^/\s]*@", "", text)  # aiohttp names a proxy with its password
    return " ".join(text.split())[:REASON_CHARS_MAX]


def temp_name(name: str) -> str:
    """Return a unique temporary name for a file: two processes may write the same one."""
    return f"{name}.{secrets.token_hex(4)}{PART}"


def install_hint(extra: str) -> str:
    """Return how to install an extra. It names a path, because Kvorum is in no package index."""
    return (
        f"a package is missing; in Kvorum's source directory, run: pip install '.[{extra}]'"
        f" (or for an archive: make bundle EXTRAS={extra})"
    )
