"""Unbuffered binary I/O on the standard streams.

Values are bytes and are written unchanged. Nothing is buffered: a watch may wait days for its next
event, and a signal may kill the process.
"""

from __future__ import annotations

import errno
import io
import os
import signal
import sys

from kvorum.cli import die_of
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.golang.quote import to_bytes

TYPE_CHECKING = False  # see kvorum.cli.shared
if TYPE_CHECKING:
    from typing import BinaryIO, NoReturn

STDOUT, STDERR = 1, 2


def write(data: bytes) -> None:
    """Write bytes to stdout.

    Raises:
        CommandError: the write failed, for example on a full disk.
    """
    try:
        _write(STDOUT, data)
    except BrokenPipeError:
        _die_of_broken_pipe()
    except OSError as error:
        if error.errno != errno.EBADF:  # closed by the parent, which wants no output
            reason = (error.strerror or str(error)).lower()
            raise CommandError(Exit.IO, f"write /dev/stdout: {reason}") from error


def write_text(text: str) -> None:
    """Write text to standard output."""
    write(to_bytes(text))


def write_error(text: str) -> None:
    """Write text to stderr, ignoring errors: there is nowhere to report them."""
    try:
        _write(STDERR, to_bytes(text))
    except OSError:
        return


def escape(text: str, keep: str = "\n\t") -> str:
    """Replace what a terminal would interpret or hide with escape sequences.

    They are JSON's, so a JSON document keeps its meaning. The characters of `keep` stay.
    """
    from json import dumps  # noqa: PLC0415 - etcdctl does not need it

    return "".join(
        character if character.isprintable() or character in keep else dumps(character)[1:-1]
        for character in text
    )


def stdin() -> BinaryIO:
    """Return stdin, or an empty stream if the parent closed it."""
    return io.BytesIO() if sys.stdin is None else sys.stdin.buffer


def _write(descriptor: int, data: bytes) -> None:
    left = memoryview(data)
    while left:
        left = left[os.write(descriptor, left) :]


def _die_of_broken_pipe() -> NoReturn:
    """Die of SIGPIPE, as other programs do in a pipeline like `etcdctl get ... | head`.

    The signal's default action cannot simply stay enabled: it would also fire on a write to a
    connection that the member has closed.
    """
    if sys.platform == "win32":
        sys.exit(Exit.IO)
    die_of(signal.SIGPIPE)
