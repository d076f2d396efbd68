"""Unix sockets to listen on, and their files.

Source: etcd client/pkg/transport; texts and what becomes of the file checked against 3.5.1 and 3.6.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import stat

from kvorum.errors import ConfigError
from kvorum.rpc.acceptor import BACKLOG


def bind_unix(path: str) -> socket.socket:
    """A bound Unix socket. It takes the place of one that a killed process has left.

    Stock takes the place of any file, and of a socket in use: its owner is not reached any more.

    Raises:
        ConfigError: somebody listens there, there is another file, or there can be none.
    """
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        _remove_left(path)
        listener.bind(path)
        listener.listen(BACKLOG)
        listener.setblocking(False)
    except OSError as error:
        listener.close()
        reason = error.strerror.lower() if error.strerror else str(error)
        raise ConfigError(f"listen unix {path}: bind: {reason}") from error
    return listener


def remove_file(listener: socket.socket) -> None:
    """Remove the file of a Unix socket that is about to be closed; others have none.

    Not afterwards: then it may be that of the next process already.
    """
    if listener.family == socket.AF_UNIX and listener.fileno() >= 0:
        with contextlib.suppress(OSError):
            os.unlink(listener.getsockname())


def _remove_left(path: str) -> None:
    """Remove a socket that nobody listens on.

    Raises:
        OSError: there is a file of another kind.
    """
    try:
        mode = os.stat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise OSError(errno.EEXIST, "the file there is not a socket; remove it or name another")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        if probe.connect_ex(path) == errno.ECONNREFUSED:
            os.unlink(path)
