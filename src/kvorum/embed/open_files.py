"""The file descriptor limit, and the connection limits derived from it."""

import contextlib
import resource
import sys
from typing import Final

from kvorum.errors import ConfigError

RESERVED_FILES: Final = 150
"""Reserved for the WAL, the database, workers, peers and metrics listeners.

Source: etcd server/embed (reservedInternalFDNum).
"""
MIN_RESERVED_CONNECTIONS: Final = 32
"""`RESERVED_FILES` includes this many for the peer listeners, and as many for the metrics ones."""
MAX_RESERVED_CONNECTIONS: Final = 4096
FILES_PER_RESERVED_CONNECTION: Final = 32


def raise_file_limit() -> None:
    """Raise the soft RLIMIT_NOFILE to the hard limit, as the Go runtime does."""
    _, allowed = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError, OSError):  # some systems reject "unlimited"
        resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, allowed))


def reserved_connections_max() -> int:
    """Return the connection limit of the peer listeners, which is also that of the metrics ones.

    They have their own, so that peers and probes get through when clients have used up theirs.
    """
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if files_max == resource.RLIM_INFINITY:
        return MAX_RESERVED_CONNECTIONS
    share = files_max // FILES_PER_RESERVED_CONNECTION
    return min(max(share, MIN_RESERVED_CONNECTIONS), MAX_RESERVED_CONNECTIONS)


def client_connections_max() -> int:
    """Return the maximum number of client connections.

    Raises:
        ConfigError: The file descriptor limit leaves none.
    """
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if files_max == resource.RLIM_INFINITY:
        return sys.maxsize
    if files_max <= RESERVED_FILES:
        raise ConfigError(
            "file descriptor limit of etcd process is too low; please set higher (ulimit -n, "
            f"LimitNOFILE): it is {files_max}, and the member reserves {RESERVED_FILES} for "
            "internal use"
        )
    return files_max - RESERVED_FILES - 2 * (reserved_connections_max() - MIN_RESERVED_CONNECTIONS)
