"""Packed index records: the compact form in which a large index keeps most keys.

In a dict a record has about 90 bytes of overhead, and creating a million takes a second at startup.
Here a few hundred neighboring records share one bytearray, as in the saved index, and are read and
changed in place in 1 to 2 µs. Runs of zeros are compressed, which halves their size.

Invariants
    I1  no chunk is empty; keys ascend within a chunk, and from chunk to chunk
    I2  `_firsts` has the first key of each chunk
    I3  whatever changes or moves a record clears `_found_key`
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from io import BytesIO
from typing import Final
from zlib import adler32

from kvorum.mvcc.record import COPIED_BYTES_MAX, OLDER_AT

CHUNK_KEYS_MAX: Final = 360
_RECORD_BYTES_MAX: Final = OLDER_AT + COPIED_BYTES_MAX
assert _RECORD_BYTES_MAX < 256, "the size of a record is one byte"
assert CHUNK_KEYS_MAX * _RECORD_BYTES_MAX < 65521, "see `Chunk.offset`"

_ZEROS: Final = bytes(4)
_FOR_ZEROS: Final = b"\xff"
"""No record starts with this byte, since revisions are not negative."""


def _compressed(record: bytes) -> bytes:
    """Replace each four zeros with one marker byte, unless that would be ambiguous."""
    if 0xFF in record or not record.startswith(_ZEROS):
        return record
    return record.replace(_ZEROS, _FOR_ZEROS)


def _expanded(kept: bytes) -> bytes:
    return kept.replace(_FOR_ZEROS, _ZEROS) if kept[0] == 0xFF else kept


class Chunk:
    """Sorted keys, their concatenated compressed records, and the size of each record."""

    __slots__ = ("keys", "records", "sizes")

    def __init__(self, keys: list[bytes], sizes: bytearray, records: bytearray) -> None:
        self.keys = keys
        self.sizes = sizes
        self.records = records

    @classmethod
    def of(cls, keys: list[bytes], records: Iterable[bytes]) -> Chunk:
        kept = [_compressed(record) for record in records]
        return cls(keys, bytearray(map(len, kept)), bytearray().join(kept))

    def offset(self, at: int) -> int:
        """Return the offset of record number `at`."""
        # The low half of Adler-32 is the sum of the bytes, below 65,521. `sum` is much slower.
        return adler32(self.sizes[:at], 0) & 0xFFFF

    def unpacked(self, low: int = 0, high: int = CHUNK_KEYS_MAX) -> list[bytes]:
        """Return the records of `keys[low:high]`."""
        reader = BytesIO(self.records[self.offset(low) : self.offset(high)])
        return [_expanded(kept) for kept in map(reader.read, self.sizes[low:high])]

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        return zip(self.keys, self.unpacked(), strict=True)

    def halves(self) -> tuple[Chunk, Chunk]:
        at = len(self.keys) // 2
        offset = self.offset(at)
        return (
            Chunk(self.keys[:at], self.sizes[:at], self.records[:offset]),
            Chunk(self.keys[at:], self.sizes[at:], self.records[offset:]),
        )


class PackedRecords:
    """A sorted map of keys to their records."""

    __slots__ = ("_firsts", "_found", "_found_at", "_found_key", "chunks")

    def __init__(self) -> None:
        self._firsts: list[bytes] = []
        self.chunks: list[Chunk] = []
        # The last result of `get`: the same key is usually read again and then changed.
        self._found_key: bytes | None = None
        self._found = b""
        self._found_at = (0, 0, 0)
        """Its chunk, its position in the chunk, and its offset."""

    def append(self, chunk: Chunk) -> None:
        """Append a chunk whose keys follow all existing ones."""
        assert 0 < len(chunk.keys) <= CHUNK_KEYS_MAX
        self._firsts.append(chunk.keys[0])
        self.chunks.append(chunk)

    def pop(self, position: int = -1) -> Chunk:
        """Remove and return a chunk, by default the last."""
        self._found_key = None
        del self._firsts[position]
        return self.chunks.pop(position)

    def replace(self, position: int, records: dict[bytes, bytes]) -> None:
        """Replace a chunk with records of some of its keys, in order."""
        if not records:
            self.pop(position)
            return
        chunk = self.chunks[position] = Chunk.of(list(records), records.values())
        self._firsts[position], self._found_key = chunk.keys[0], None

    def position_from(self, start: bytes) -> int:
        """Return the position of the first chunk with a key from `start` on, or -1."""
        position = self.position_of(start) if self.chunks else 0
        if self.chunks and self.chunks[position].keys[-1] < start:
            position += 1
        return position if position < len(self.chunks) else -1

    def position_of(self, key: bytes) -> int:
        """Return the position of `key`'s chunk; 0 if it precedes all. The map must not be empty."""
        return bisect_right(self._firsts, key, 1) - 1

    def get(self, key: bytes) -> bytes | None:
        """Return a key's record, or None. The map must not be empty."""
        if key == self._found_key:
            return self._found
        position = self.position_of(key)
        chunk = self.chunks[position]
        keys = chunk.keys
        at = bisect_left(keys, key)
        if at == len(keys) or keys[at] != key:
            return None
        offset = chunk.offset(at)
        self._found_key, self._found_at = key, (position, at, offset)
        self._found = _expanded(bytes(chunk.records[offset : offset + chunk.sizes[at]]))
        return self._found

    def get_many(self, keys: list[bytes]) -> list[bytes]:
        """Return the records of existing, sorted keys. Cost: 0.6 µs per record spanned."""
        result: list[bytes] = []
        while (done := len(result)) < len(keys):
            chunk = self.chunks[self.position_of(keys[done])]
            requested = keys[done : bisect_right(keys, chunk.keys[-1], done)]
            low, high = (
                bisect_left(chunk.keys, requested[0]),
                bisect_right(chunk.keys, requested[-1]),
            )
            spanned, records = chunk.keys[low:high], chunk.unpacked(low, high)
            if spanned == requested:
                result += records
            else:
                result += map(dict(zip(spanned, records, strict=True)).__getitem__, requested)
        return result

    def put(self, key: bytes, record: bytes) -> None:
        if not self.chunks:
            self.append(Chunk.of([key], [record]))
            return
        position, at, offset = self._where_to_change(key)
        chunk = self.chunks[position]
        keys = chunk.keys
        if at == len(keys) or keys[at] != key:
            keys.insert(at, key)
            chunk.sizes.insert(at, 0)
            self._firsts[position] = keys[0]
        kept = _compressed(record)
        chunk.records[offset : offset + chunk.sizes[at]] = kept
        chunk.sizes[at] = len(kept)
        if len(keys) > CHUNK_KEYS_MAX:
            lower, upper = chunk.halves()
            self.chunks[position : position + 1] = lower, upper
            self._firsts.insert(position + 1, upper.keys[0])

    def remove(self, key: bytes) -> None:
        """Remove an existing key."""
        position, at, offset = self._where_to_change(key)
        chunk = self.chunks[position]
        assert chunk.keys[at] == key
        del chunk.records[offset : offset + chunk.sizes.pop(at)], chunk.keys[at]
        if chunk.keys:
            self._firsts[position] = chunk.keys[0]
        else:
            self.pop(position)

    def _where_to_change(self, key: bytes) -> tuple[int, int, int]:
        """Return a key's position or insertion point, in the form of `_found_at`."""
        found_key, self._found_key = self._found_key, None
        if key == found_key:
            return self._found_at
        position = self.position_of(key)
        at = bisect_left(self.chunks[position].keys, key)
        return position, at, self.chunks[position].offset(at)
