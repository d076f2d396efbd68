"""Listening Unix sockets and their files.

Source: etcd client/pkg/transport; error texts and file handling checked against 3.5.1 and 3.6.
"""

import contextlib
import errno
import os
import socket
import stat

from kvorum.errors import ConfigError
from kvorum.rpc.acceptor import BACKLOG


def bind_unix(path: str) -> socket.socket:
    """Return a bound Unix socket, replacing a stale one that a killed process left.

    Stock etcd replaces any file, even a socket in use, whose owner then becomes unreachable.

    Raises:
        ConfigError: the socket is in use, the path is not a socket, or it cannot be created.
    """
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        _remove_stale(path)
        listener.bind(path)
        listener.listen(BACKLOG)
        listener.setblocking(False)
    except OSError as error:
        listener.close()
        reason = error.strerror.lower() if error.strerror else str(error)
        raise ConfigError(f"listen unix {path}: bind: {reason}") from error
    return listener


def remove_file(listener: socket.socket) -> None:
    """Unlink the file of a Unix socket; do nothing for other sockets.

    Call it before closing the socket: afterwards the file may belong to the next process.
    """
    if listener.family == socket.AF_UNIX and listener.fileno() >= 0:
        with contextlib.suppress(OSError):
            os.unlink(listener.getsockname())


def _remove_stale(path: str) -> None:
    """Unlink a socket that no process listens on.

    Raises:
        OSError: the file is not a socket.
    """
    try:
        mode = os.stat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise OSError(errno.EEXIST, "file is not a socket; remove it or choose another path")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        if probe.connect_ex(path) == errno.ECONNREFUSED:
            os.unlink(path)
