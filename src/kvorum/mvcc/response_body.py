"""The encoded response of a long read, whose values can be dropped and read again.

A row never changes, so its key stands for its bytes until a compaction deletes it. A body pins its
revision only once it depends on rows. One that has all of its bytes delays no compaction, and has
to keep them after one.
"""

import sys
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from kvorum.errors import CompactedError, StoppedError
from kvorum.mvcc.pins import Pin
from kvorum.mvcc.requests import encoded_kvs
from kvorum.mvcc.revision import PUT_ROW_BYTES
from kvorum.mvcc.store import Store
from kvorum.storage.bbolt.places import Places


class Rows(NamedTuple):
    """What one part of a response is encoded from."""

    row_keys: bytes
    """Concatenated."""
    encoded_bytes: int
    keys_only: bool
    places: Places | None = None
    """Where the values are, if the read has only located them."""

    @property
    def held_bytes(self) -> int:
        return len(self.row_keys) + (len(self.places.packed) if self.places else 0)


class Chunks(NamedTuple):
    """A response without its header, in parts, and the number of keys in it."""

    parts: list[bytes]
    keys: int
    rows: Mapping[int, Rows] = {}
    """The parts that can be read again, by index. Such a part is empty if it was not kept."""
    revision: int = 0
    """A pin of this revision keeps those rows."""

    @property
    def size(self) -> int:
        """The encoded size, with the parts that were not kept."""
        missing = (rows.encoded_bytes for at, rows in self.rows.items() if not self.parts[at])
        return sum(map(len, self.parts)) + sum(missing)


class ResponseBody:
    """A finished read's response. Create it in the read's last step, and `close` it.

    Attributes:
        size: its encoded size.
        held_bytes: the memory of its parts, row keys and places.
        droppable_bytes: what `drop_values` would free of that.
        is_whole: it has all of its parts.
    """

    def __init__(self, store: Store, head: bytes, chunks: Chunks) -> None:
        self._store = store
        self._reloads = store.reloads
        self._revision = chunks.revision
        self._rows = {at + 1: rows for at, rows in chunks.rows.items()}  # `head` is part 0
        self._pin: Pin | None = None
        self.parts = [head, *chunks.parts]
        self.keys = chunks.keys
        self.size = len(head) + chunks.size
        kept_bytes = sum(map(len, self.parts))
        self.held_bytes = kept_bytes + sum(rows.held_bytes for rows in self._rows.values())
        self.droppable_bytes = sum(len(self.parts[at]) for at in self._rows)
        self.part_bytes_max = max((rows.encoded_bytes for rows in self._rows.values()), default=0)
        self.is_whole = kept_bytes == self.size
        # A compaction that has waited for the read would start now, so a later pin comes too late.
        if not self.is_whole or (self._rows and self._revision < store.compact_revision):
            self._pin = store.pins.add(self._revision)

    def can_drop_values(self) -> bool:
        """Return whether its values can be read again, because no compaction has deleted them."""
        if self._pin is None or self._reloads != self._store.reloads:
            return self._revision >= self._store.compact_revision
        return not self._pin.is_revoked

    def drop_values(self) -> None:
        """Keep only the row keys."""
        assert self.can_drop_values()
        self._pin = self._pin or self._store.pins.add(self._revision)
        for at in self._rows:
            self.parts[at] = b""
        self.held_bytes -= self.droppable_bytes
        self.droppable_bytes, self.is_whole = 0, False

    def close(self) -> None:
        if self._pin is not None:
            self._pin.release()

    def __iter__(self) -> Iterator[bytes]:
        """Yield the parts. An empty one announces a step of long work: the next has to be read.

        Raises:
            CompactedError: a compaction has revoked the pin.
            CorruptionError: a row is damaged.
            StoppedError: the member has stopped, or a leader's snapshot has taken the rows away.
        """
        for at, part in enumerate(self.parts):
            if part:
                yield part
            elif at in self._rows:
                yield from self._read(self._rows[at])

    def _read(self, rows: Rows) -> Iterator[bytes]:
        joined, values = rows.row_keys, list[bytes]()
        row_keys = [joined[at : at + PUT_ROW_BYTES] for at in range(0, len(joined), PUT_ROW_BYTES)]
        while len(values) < len(row_keys):
            yield b""
            self._check_rows_stay()
            if rows.places is not None and not values:
                values = self._store.backend.locator.copy(row_keys, rows.places)
                if values:
                    continue
            values += self._store.first_values(row_keys[len(values) :], sys.maxsize)
        part = b"".join(encoded_kvs(values, keys_only=rows.keys_only))
        # The size that was sent came from a damaged row, which a leader's snapshot has replaced.
        if len(part) != rows.encoded_bytes:
            raise StoppedError
        yield part

    def _check_rows_stay(self) -> None:
        store = self._store
        assert self._pin is not None
        # A pin does not hold back the compaction that comes with a leader's snapshot.
        if store.backend.is_closed or (
            store.reloads != self._reloads and store.compact_revision > self._revision
        ):
            raise StoppedError
        if self._pin.is_revoked:
            raise CompactedError
