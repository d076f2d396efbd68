"""A log of key creations and deletions, for counting a range at an older revision.

The count at revision R is the current count, minus the keys created since R, plus those deleted
since. `nets_after` returns that difference without visiting unchanged keys.

The log reaches back to the compact revision, in chunks of `CHUNK_CHANGES`. On its first query a
chunk sorts its creations and deletions (0.2 ms); after that it costs four bisections.

Cost: one append per change (0.15 µs, about 17 bytes; twice that once sorted). A count at R visits
the chunks after R plus at most `CHUNK_CHANGES` entries: about 2 µs per 1,024 changes since R.
"""

import sys
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain
from zlib import compress, decompress

from kvorum.proto.key_index_pb2 import IndexChanges, IndexNames

CHUNK_CHANGES = 1024


class _Chunk:
    """Up to `CHUNK_CHANGES` changes, oldest first.

    A full chunk that was loaded from disk keeps its keys compressed, in a tenth of the memory. They
    share no objects with the index, and few reads go that far back.
    """

    __slots__ = ("_born", "_died", "_packed", "births", "keys", "revisions")

    def __init__(self) -> None:
        self.revisions = array("q")
        self.keys: list[bytes] = []
        self.births = bytearray()
        self._born: list[bytes] | None = None
        self._died: list[bytes] = []
        self._packed = b""

    def __len__(self) -> int:
        return len(self.births)

    def saved(self) -> IndexChanges:
        """Serialize the chunk for the saved index."""
        revisions = self.revisions[:]
        if sys.byteorder == "big":
            revisions.byteswap()
        packed = self._packed or compress(IndexNames(keys=self.keys).SerializeToString(), 1)
        return IndexChanges(revisions=revisions.tobytes(), births=bytes(self.births), keys=packed)

    @classmethod
    def read(cls, saved: IndexChanges) -> _Chunk:
        chunk = cls()
        chunk.revisions.frombytes(saved.revisions)
        if sys.byteorder == "big":
            chunk.revisions.byteswap()
        chunk.births += saved.births
        chunk._packed = saved.keys
        if len(chunk) < CHUNK_CHANGES:
            chunk.keys, chunk._packed = chunk._names(), b""
        return chunk

    def key_lists(self) -> tuple[list[bytes], ...]:
        return (self.keys,) if self._born is None else (self.keys, self._born, self._died)

    def _names(self) -> list[bytes]:
        """Return the keys, decompressing them if necessary."""
        if not self._packed:
            return self.keys
        return list(IndexNames.FromString(decompress(self._packed)).keys)

    def net(self, start: bytes, end: bytes) -> int:
        """Return a full chunk's creations minus deletions in `[start, end)`; b"" is unbounded."""
        born = self._born
        if born is None:
            keys = self._names()
            assert len(keys) == CHUNK_CHANGES
            born = self._born = sorted(
                key for key, birth in zip(keys, self.births, strict=True) if birth
            )
            self._died = sorted(
                key for key, birth in zip(keys, self.births, strict=True) if not birth
            )
        return _count(born, start, end) - _count(self._died, start, end)

    def net_and_work(self, revision: int, start: bytes, end: bytes, size: int) -> tuple[int, int]:
        """Like `net`, for the first `size` changes above `revision`; with the work it took."""
        if size == CHUNK_CHANGES and self.revisions[0] > revision:
            work = size // 4 if self._born is None else 4
            return self.net(start, end), work
        keys, net = self._names(), 0
        for position in range(bisect_right(self.revisions, revision), size):
            key = keys[position]
            if start <= key and (not end or key < end):
                net += 1 if self.births[position] else -1
        return net, size // 4


def _newest_revision(chunk: _Chunk) -> int:
    return chunk.revisions[-1]


def _nets(
    chunks: list[_Chunk], last_size: int, revision: int, start: bytes, end: bytes
) -> Iterator[tuple[int, int]]:
    """Yield `nets_after`'s terms. The last chunk had `last_size` changes then, and may grow."""
    for chunk in chunks:
        size = last_size if chunk is chunks[-1] else len(chunk)
        yield chunk.net_and_work(revision, start, end, size)


def _count(keys: list[bytes], start: bytes, end: bytes) -> int:
    low = bisect_left(keys, start)
    return max(0, (bisect_left(keys, end) if end else len(keys)) - low)


class KeyCountLog:
    """When keys were created and deleted. Revisions must be added in ascending order."""

    __slots__ = ("_chunks",)

    def __init__(self) -> None:
        self._chunks = [_Chunk()]

    def add(self, revision: int, key: bytes, birth: bool) -> None:
        """Record that `key` was created (`birth`) or deleted at `revision`."""
        chunk = self._chunks[-1]
        if len(chunk.births) == CHUNK_CHANGES:
            chunk = _Chunk()
            self._chunks.append(chunk)
        chunk.revisions.append(revision)
        chunk.keys.append(key)
        chunk.births.append(birth)

    def key_lists(self) -> Iterator[list[bytes]]:
        """Yield every list of keys in the log, for `gc_untrack`."""
        for chunk in self._chunks:
            yield from chunk.key_lists()

    def add_deaths(self, revision: int, keys: Sequence[bytes]) -> None:
        """Record that `keys` were deleted at `revision`."""
        done = 0
        while done < len(keys):
            chunk = self._chunks[-1]
            if len(chunk.births) == CHUNK_CHANGES:
                chunk = _Chunk()
                self._chunks.append(chunk)
            batch = keys[done : done + CHUNK_CHANGES - len(chunk.keys)]
            chunk.revisions.extend(array("q", (revision,)) * len(batch))
            chunk.keys += batch
            chunk.births += bytes(len(batch))
            done += len(batch)

    def nets_after(self, revision: int, start: bytes, end: bytes) -> Iterator[tuple[int, int]]:
        """Return creations minus deletions in `[start, end)` after `revision`; b"" is unbounded.

        They come chunk by chunk, each with the work that it took. Later changes and compactions do
        not affect the iterator.
        """
        chunks, last = self._chunks, self._chunks[-1]
        if not last.births or last.revisions[-1] <= revision:
            return iter(())
        first = bisect_right(chunks, revision, key=_newest_revision)
        return _nets(chunks[first:], len(last), revision, start, end)

    def forget(self, revision: int) -> None:
        """Drop what no count at `revision` or later needs."""
        chunks = self._chunks
        keep = 0
        while keep < len(chunks) - 1 and chunks[keep].revisions[-1] <= revision:
            keep += 1
        del chunks[:keep]

    def __len__(self) -> int:
        return sum(map(len, self._chunks))

    def saved(self) -> Iterator[IndexChanges]:
        """Serialize the log as of this call, chunk by chunk."""
        *full, last = self._chunks
        return chain((chunk.saved() for chunk in full), (last.saved(),))

    def read(self, saved: IndexChanges) -> None:
        """Append a chunk from `saved`, to a log that started empty."""
        if not self._chunks[-1].births:
            self._chunks.pop()
        self._chunks.append(_Chunk.read(saved))
