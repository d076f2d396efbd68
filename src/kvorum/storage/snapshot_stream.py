"""Streams any database file as an etcd snapshot: bbolt format, followed by its SHA-256.

The rows are read twice: to plan the pages, so that the size is known up front, and to write them.
Only the plan and one chunk of rows are in memory.

Source: docs/facts/disk.md, "bbolt files" and "Backup files".
"""

from collections.abc import Callable, Iterator
from functools import partial
from hashlib import sha256
from typing import Final

from kvorum.storage.bbolt import BoltLayout
from kvorum.storage.bbolt.layout import Chunk, Source
from kvorum.storage.files import DatabaseFile, sources_of

TRAILER_BYTES: Final = 32
"""A snapshot file is whole pages plus this trailer, so size % 512 == 32."""


class SnapshotStream:
    """The snapshot of `source`, which must stay open and unchanged. The constructor plans it.

    `tick` is called for each chunk of rows in both passes, and may raise to abort.

    Raises:
        CorruptionError: `source` is corrupt.
    """

    def __init__(self, source: DatabaseFile, *, tick: Callable[[], None] | None = None) -> None:
        self._tick = tick
        buckets = [(name, partial(self._ticking, rows)) for name, rows in sources_of(source)]
        self._layout = BoltLayout(buckets, dense=True)

    @property
    def size_bytes(self) -> int:
        """The size of the database, without the trailer."""
        return self._layout.size_bytes

    def database(self) -> Iterator[bytes]:
        """Yield the database in chunks of about 1 MiB."""
        return self._layout.chunks()

    def chunks(self) -> Iterator[bytes]:
        """Yield the whole file: database and trailer."""
        digest = sha256()
        for chunk in self.database():
            digest.update(chunk)
            yield chunk
        yield digest.digest()

    def _ticking(self, source: Source) -> Iterator[Chunk]:
        for rows in source():
            if self._tick is not None:
                self._tick()
            yield rows
