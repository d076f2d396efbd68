"""Opens LMDB environments: the file format, the map size, and error translation.

Source: LMDB lmdb.h (Caveats, mdb_env_set_mapsize, return codes); py-lmdb 3 (`lib_version`).
"""

from __future__ import annotations

import errno
import os
import resource
from pathlib import Path
from typing import Any, Final

import lmdb

from kvorum.errors import ConfigError, CorruptionError
from kvorum.storage.lmdb_pages import MAGIC

HAS_TWO_ENGINES: Final = int(lmdb.__version__.partition(".")[0]) >= 3
"""py-lmdb 3 bundles LMDB 0.9 (data format 1) and LMDB 1.0 (data format 3)."""
_FORMAT_3_MAGIC_OFFSET: Final = 24
_SPARE_SHARE: Final = 8
"""Under a limit, a map's unused part takes at most 1/8 of the free address space.

The heap and a defragmentation's copy need the rest.
"""
_HEAP_RESERVE_BYTES: Final = 64 << 20
DAMAGE: Final = (
    lmdb.CorruptedError,
    lmdb.CursorFullError,
    lmdb.IncompatibleError,
    lmdb.InvalidError,
    lmdb.PageNotFoundError,
)
"""The errors that LMDB derives from the file's content. All others are about the system."""


def open_lmdb(path: Path, map_bytes: int, **options: Any) -> lmdb.Environment:
    """Open or create the file `path` in data format 1, with a map of up to `map_bytes`.

    Raises:
        ConfigError: the file has another format.
        CorruptionError: the file is corrupt.
        OSError: a system error: permissions, address space, descriptors, disk space, locks.
    """
    size_bytes = path.stat().st_size if path.exists() else 0
    if size_bytes:
        refuse_format_3(path)
    if HAS_TWO_ENGINES:
        options["lib_version"] = 0  # or LMDB_DEFAULT_LIB_VERSION would choose the format
    map_bytes = fit_map(path, size_bytes, map_bytes)
    try:
        return lmdb.open(os.fsencode(path), subdir=False, mode=0o600, map_size=map_bytes, **options)
    except (lmdb.MemoryError, OverflowError) as error:
        raise _cannot_map(path, map_bytes) from error
    except lmdb.Error as error:
        raise translate_error(path, error) from error


def fit_map(path: Path, needed_bytes: int, wanted_bytes: int, mapped_bytes: int = 0) -> int:
    """Return a map size of at least `needed_bytes`; `wanted_bytes` if `ulimit -v` allows it.

    Computed and not tried, because a failed `set_mapsize` leaves the environment without a map.
    `mapped_bytes` is the size of the map that the new one replaces.

    Raises:
        OSError: `needed_bytes` do not fit.
    """
    wanted_bytes = max(needed_bytes, wanted_bytes)
    limit_bytes, _ = resource.getrlimit(resource.RLIMIT_AS)
    if limit_bytes == resource.RLIM_INFINITY:
        return wanted_bytes
    page_bytes = resource.getpagesize()
    used_bytes = int(Path("/proc/self/statm").read_text().split()[0]) * page_bytes - mapped_bytes
    free_bytes = limit_bytes - used_bytes - needed_bytes
    if free_bytes < _HEAP_RESERVE_BYTES:
        raise _cannot_map(path, needed_bytes)
    fitting_bytes = needed_bytes + free_bytes // _SPARE_SHARE
    return min(wanted_bytes, fitting_bytes - fitting_bytes % page_bytes)


def translate_error(path: Path, error: lmdb.Error) -> CorruptionError | OSError:
    """Translate an LMDB error. Only corruption advises replacing the member."""
    if isinstance(error, DAMAGE):
        return CorruptionError(
            path,
            None,
            f"the database cannot be read ({error})",
            "remove this member and add it again, or restore the data directory from a snapshot",
        )
    return OSError(
        f"{path} cannot be used ({error}); this does not mean that it is corrupt: check the"
        f" permissions of {path.name} and {path.name}-lock, the disk and the limits of the process"
    )


def is_format_3(path: Path) -> bool:
    """Return whether LMDB 1.0 wrote the file. Its page header is 8 bytes longer."""
    with path.open("rb") as file:
        file.seek(_FORMAT_3_MAGIC_OFFSET)
        return file.read(8) == MAGIC + (3).to_bytes(4, "little")


def refuse_format_3(path: Path) -> None:
    """Raise a ConfigError if LMDB 1.0 wrote the file."""
    if is_format_3(path):
        raise ConfigError(
            f"{path} has LMDB data format 3, and Kvorum uses format 1; start its member once,"
            " with py-lmdb 3 or newer installed, to convert it"
        )


def _cannot_map(path: Path, map_bytes: int) -> OSError:
    limit_bytes, _ = resource.getrlimit(resource.RLIMIT_AS)
    reason = f"{map_bytes} bytes of memory cannot be mapped"
    if limit_bytes != resource.RLIM_INFINITY:
        reason += f"; raise the address space limit of {limit_bytes >> 10} kB (ulimit -v)"
    return OSError(errno.ENOMEM, reason, os.fspath(path))
