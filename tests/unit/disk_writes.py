"""Records the writes to a file, to replay them on another copy."""

import os
from pathlib import Path

import pytest


class Writes:
    """Records each `os.pwrite` to the file `path` while the context lasts.

    Attributes:
        written: offsets and bytes.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._patch = pytest.MonkeyPatch()
        self.written: list[tuple[int, bytes]] = []

    def __enter__(self) -> Writes:
        pwrite = os.pwrite

        def record(fd: int, data: bytes, offset: int) -> int:
            count = pwrite(fd, data, offset)
            if os.path.samestat(os.fstat(fd), self._path.stat()):
                self.written.append((offset, bytes(data[:count])))
            return count

        self._patch.setattr(os, "pwrite", record)
        return self

    def __exit__(self, *_: object) -> None:
        self._patch.undo()

    def applied_to(self, content: bytes) -> bytes:
        """`content` with everything written that was recorded."""
        changed = bytearray(content)
        for offset, data in self.written:
            changed[offset : offset + len(data)] = data
        return bytes(changed)
