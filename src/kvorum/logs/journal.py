"""Logging to the systemd journal (`--log-outputs=systemd/journal`).

Each line is one entry in the native protocol, with etcd's fields: MESSAGE (the whole line),
PRIORITY (from the level), PACKAGE (the caller's directory) and SYSLOG_IDENTIFIER (the program
name). As in etcd, a line that cannot be sent goes to stderr.

Source: systemd, "Native Journal Protocol"; etcd client/pkg/logutil; error checked against 3.5.1.
"""

import errno
import os
import socket
import sys
from pathlib import Path
from typing import Final

from kvorum.errors import ConfigError
from kvorum.logs.logger import Event, Level
from kvorum.logs.streams import standard_queue

JOURNAL_SOCKET: Final = "/run/systemd/journal/socket"

_PRIORITIES: Final = {Level.DEBUG: 7, Level.INFO: 6, Level.WARN: 4, Level.ERROR: 3}
_CRITICAL: Final = 2


class Journal:
    """A connection to the journal.

    Raises:
        ConfigError: The journal socket is unavailable. The text is etcd's.
    """

    def __init__(self, path: str = JOURNAL_SOCKET) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            self._socket.connect(path)
        except OSError as error:
            self._socket.close()
            reason = os.strerror(error.errno or errno.ENOENT).lower()
            raise ConfigError(
                f"can't find journal (dial unixgram {path}: connect: {reason})"
            ) from None
        self._program = Path(sys.argv[0]).name.encode()

    def frame(self, line: bytes, event: Event) -> bytes:
        """Return the entry for a line."""
        priority = _PRIORITIES.get(event.level, _CRITICAL)
        package = event.caller.rpartition("/")[0] or "."
        entry = b"PRIORITY=%d\nPACKAGE=%b\nSYSLOG_IDENTIFIER=%b\n" % (
            priority,
            package.encode(),
            self._program,
        )
        # A value that may contain newlines is prefixed with its 8-byte length.
        return entry + b"MESSAGE\n" + len(line).to_bytes(8, "little") + line + b"\n"

    def write(self, entry: bytes) -> None:
        """Send one entry, and wait if the journal is busy."""
        try:
            self._socket.send(entry)
        except OSError:
            _, _, message = entry.partition(b"\nMESSAGE\n")
            standard_queue("stderr").put(message[8:-1])  # without `frame`'s length and newline

    def close(self) -> None:
        self._socket.close()
