"""Atomic, checksum-verified writing of a downloaded snapshot.

Chunks go to `NAME.part`. `finish` verifies the trailing SHA-256, fsyncs and renames the file. On
failure the partial file is removed (stock etcdctl leaves it), and an existing `NAME` is untouched.
"""

import contextlib
import os
from hashlib import sha256
from pathlib import Path
from typing import Final, Self

from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.files.durable import fsync_directory

SUFFIX: Final = ".part"
MODE: Final = 0o600
TRAILER_BYTES: Final = sha256().digest_size
SECTOR_BYTES: Final = 512
"""A database is a whole number of pages, so the file size reveals a trailing checksum."""


class SnapshotFile:
    """A snapshot being written. As a context manager, it removes an unfinished file.

    Raises:
        CommandError: The partial file cannot be created.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.part_name = name + SUFFIX
        self.size_bytes = 0
        self._hash = sha256()
        self._tail = b""
        if Path(name).is_dir():
            raise _failed(f"could not open {name} (it is a directory)")
        try:
            flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | getattr(os, "O_BINARY", 0)
            self._fd = os.open(self.part_name, flags, MODE)
        except OSError as error:
            reason = _reason("open", self.part_name, error)
            raise _failed(f"could not open {self.part_name} ({reason})") from error
        self._open = True
        self._has_part_file = True

    def write(self, chunk: bytes) -> None:
        """Append a chunk. Raises CommandError if the write fails."""
        try:
            rest = memoryview(chunk)
            while rest:
                rest = rest[os.write(self._fd, rest) :]
        except OSError as error:
            raise _failed(_reason("write", self.part_name, error)) from error
        self.size_bytes += len(chunk)
        # The last bytes may be the checksum, so hash them only when more data arrives.
        chunk = self._tail + chunk
        self._hash.update(memoryview(chunk)[:-TRAILER_BYTES])
        self._tail = chunk[-TRAILER_BYTES:]

    def finish(self) -> None:
        """Verify the checksum, fsync the file and rename it.

        Raises:
            CommandError: The snapshot is incomplete or corrupt, or an I/O operation failed.
        """
        self._check()
        step = "fsync"
        try:
            os.fsync(self._fd)
            self._close()
            step = "rename"
            os.replace(self.part_name, self.name)
            self._has_part_file = False
            step = "fsync"
            fsync_directory(Path(self.name).parent)
        except OSError as error:
            if step == "rename":
                reason = _reason("rename", f"{self.part_name} {self.name}", error)
                text = f"could not rename {self.part_name} to {self.name} ({reason})"
                raise _failed(text) from error
            raise _failed(_reason(step, self.part_name, error)) from error

    def _check(self) -> None:
        if self.size_bytes % SECTOR_BYTES != TRAILER_BYTES:
            raise _failed(
                f"sha256 checksum not found [bytes: {self.size_bytes}]; nothing was saved"
            )
        if self._hash.digest() != self._tail:
            raise _failed(
                f"the snapshot was corrupted in transit: expected sha256 {self._tail.hex()}, got "
                f"{self._hash.hexdigest()}; nothing was saved"
            )

    def _close(self) -> None:
        if self._open:
            self._open = False
            os.close(self._fd)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._close()
        if self._has_part_file:
            with contextlib.suppress(OSError):
                os.unlink(self.part_name)


def _failed(text: str) -> CommandError:
    return CommandError(Exit.INTERRUPTED, text)


def _reason(act: str, name: str, error: OSError) -> str:
    """Format an OS error as Go does."""
    return f"{act} {name}: {(error.strerror or str(error)).lower()}"
