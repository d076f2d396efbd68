"""The log of which keys came to life and died, for counting keys at an older revision.

The number of keys of a range alive at revision R is the number alive now, minus those born since
R, plus those that died since. `net_after` gives that difference without looking at any key that
did not change.

The log reaches back to the compaction revision; nobody may read before it. It is cut into chunks
of `CHUNK_CHANGES`. The first time a chunk is asked about it sorts its births and its deaths (0.2
ms), so that from then on a whole chunk costs four bisections.

Cost: one append for a birth or a death (0.15 µs, about 17 bytes; twice that once sorted). A count
at R takes O(c log c) of chunks behind R plus at most `CHUNK_CHANGES` steps: about 2 µs for each
1,024 births and deaths since R.
"""

from __future__ import annotations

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

    A full one that was read back keeps its keys as they stand in the file, in a tenth of the
    memory: they would be objects that nobody else has, and few ask so far back.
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
        """The chunk as it is now, for the saved index."""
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
        """The keys, whatever form they have."""
        if not self._packed:
            return self.keys
        return list(IndexNames.FromString(decompress(self._packed)).keys)

    def net(self, start: bytes, end: bytes) -> int:
        """Births minus deaths in `[start, end)`; an end of b"" is none. Of a full chunk only."""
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
        """Return the net of the first `size` changes that are above `revision`, and its work."""
        if size == CHUNK_CHANGES and self.revisions[0] > revision:
            work = size // 4 if self._born is None else 4
            return self.net(start, end), work
        keys, net = self._names(), 0
        for place in range(bisect_right(self.revisions, revision), size):
            key = keys[place]
            if start <= key and (not end or key < end):
                net += 1 if self.births[place] else -1
        return net, size // 4


def _newest_revision(chunk: _Chunk) -> int:
    return chunk.revisions[-1]


def _nets(
    chunks: list[_Chunk], last_size: int, revision: int, start: bytes, end: bytes
) -> Iterator[tuple[int, int]]:
    for chunk in chunks:
        size = last_size if chunk is chunks[-1] else len(chunk)
        yield chunk.net_and_work(revision, start, end, size)


def _count(keys: list[bytes], start: bytes, end: bytes) -> int:
    low = bisect_left(keys, start)
    return max(0, (bisect_left(keys, end) if end else len(keys)) - low)


class LivenessLog:
    """When keys came to life and died, for counting them at an older revision.

    Revisions are added in ascending order.
    """

    __slots__ = ("_chunks",)

    def __init__(self) -> None:
        self._chunks = [_Chunk()]

    def add(self, revision: int, key: bytes, birth: bool) -> None:
        """Note that `key` came to life (`birth`) or died at `revision`."""
        chunk = self._chunks[-1]
        if len(chunk.births) == CHUNK_CHANGES:
            chunk = _Chunk()
            self._chunks.append(chunk)
        chunk.revisions.append(revision)
        chunk.keys.append(key)
        chunk.births.append(birth)

    def key_lists(self) -> Iterator[list[bytes]]:
        """Every list of keys that is kept here."""
        for chunk in self._chunks:
            yield from chunk.key_lists()

    def add_deaths(self, revision: int, keys: Sequence[bytes]) -> None:
        """Note that `keys` died at `revision`."""
        done = 0
        while done < len(keys):
            chunk = self._chunks[-1]
            if len(chunk.births) == CHUNK_CHANGES:
                chunk = _Chunk()
                self._chunks.append(chunk)
            some = keys[done : done + CHUNK_CHANGES - len(chunk.keys)]
            chunk.revisions.extend(array("q", (revision,)) * len(some))
            chunk.keys += some
            chunk.births += bytes(len(some))
            done += len(some)

    def net_after(self, revision: int, start: bytes, end: bytes) -> int:
        """Births minus deaths in `[start, end)` after `revision`; an end of b"" is none."""
        return sum(net for net, _ in self.nets_after(revision, start, end))

    def nets_after(self, revision: int, start: bytes, end: bytes) -> Iterator[tuple[int, int]]:
        """Return the terms of `net_after`, chunk by chunk, each with the work that it took.

        Later changes and compactions do not affect the iterator.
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
        """The log as it is when this is called, in pieces."""
        *full, last = self._chunks
        return chain((chunk.saved() for chunk in full), (last.saved(),))

    def read(self, saved: IndexChanges) -> None:
        """Take in what `saved` gave; the log was empty at first."""
        if not self._chunks[-1].births:
            self._chunks.pop()
        self._chunks.append(_Chunk.read(saved))
