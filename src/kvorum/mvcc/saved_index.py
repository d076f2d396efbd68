"""The key index as a file (`db.keys`), so that startup need not read every revision.

The file holds the index and each key's lease, exactly as of one revision. It is written in short
steps while the store keeps changing (`Saving`). Startup loads it and replays the later rows
(`restore`).

A wrong index would lose data, so a file is valid only with its own database. Each file has a random
mark, which the database stores in its stamp; any other program's commit erases that. The mark is
committed after the last row that the file covers, and the file is renamed after that. So any copy
of the database that has the mark has all those rows.

    length, checksum   4 bytes each, big-endian; the CRC-32C covers all chunks up to this one
    IndexPiece         the head, then keys and changes, then the end

See docs/internals/database.md.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from itertools import repeat
from pathlib import Path
from struct import Struct
from typing import BinaryIO, Final

import google_crc32c
from google.protobuf.message import DecodeError as ProtobufDecodeError
from sortedcontainers import SortedList

from kvorum.errors import KvorumError
from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.keyvalue import parse
from kvorum.mvcc.packed import CHUNK_KEYS_MAX, Chunk
from kvorum.mvcc.record import (
    ELSEWHERE,
    OLDER_AT,
    OLDER_BYTES,
    TOMBSTONE_NUMBERS,
    as_older,
    assembled,
    count_before,
    is_alive,
    row_of,
)
from kvorum.mvcc.revision import PUT_ROW_BYTES, first_row, is_tombstone, main_of
from kvorum.proto.key_index_pb2 import IndexHead, IndexKeys, IndexPiece
lazy from kvorum.mvcc.store import Store

NAME: Final = "db.keys"
"""The file's name, next to the database."""
FORMAT: Final = 4
MARK_BYTES: Final = 16
STEP_KEYS: Final = CHUNK_KEYS_MAX
"""Keys per chunk: 1 to 2 ms, or 5 to 12 ms if all keys change meanwhile."""
CHUNK_BYTES_MAX: Final = 1 << 30
"""A longer chunk is corrupt. The longest valid one has a key with about 10^7 revisions."""
_FRAME: Final = Struct(">II")
_ALL_COMPACTIONS: Final = -1  # a pin below every revision, so that any compaction waits


class UnfitIndexError(KvorumError):
    """The saved index is unusable, for the reason in the message."""


class Saving:
    """Serializes a store's index as of now, in steps. The store may change between them.

    Compactions wait until `close`, because the rows up to that revision must stay.

    Attributes:
        revision: the revision that the file covers.
    """

    def __init__(self, store: Store, mark: bytes) -> None:
        # No compaction would find these rows again through an index that was saved without them.
        while store.compactions and store.compactions[0].delete_dropped():
            pass
        self._store = store
        self._index = store.index
        self._reloads = store.reloads
        self.revision = store.revision
        self._bound = first_row(store.revision + 1)
        self._head = IndexHead(
            format=FORMAT,
            mark=mark,
            revision=store.revision,
            finished=store.finished_compaction(),
            keeps_tombstone=store.rules.keep_tombstone_at_compact,
        )
        self._changes = store.index.key_counts.saved()
        self._crc = 0
        self._rows = 0
        self._pin = store.pins.add(_ALL_COMPACTIONS)

    @property
    def is_void(self) -> bool:
        """Whether a leader's snapshot or a compaction has taken its rows away."""
        return self._reloads != self._store.reloads or self._pin.is_revoked

    def chunks(self) -> Iterator[bytes]:
        """Yield the file's content. Each chunk takes 1 to 2 ms."""
        yield self._framed(IndexPiece(head=self._head))
        start: bytes | None = b""
        while start is not None:
            keys, start = self._index.known_keys(start, b"", STEP_KEYS)  # b"": no upper bound
            if len(keys) > STEP_KEYS:  # live and dead keys together
                keys, start = keys[:STEP_KEYS], keys[STEP_KEYS]
            yield self._framed(IndexPiece(keys=self._keys(keys)))
        for changes in self._changes:
            yield self._framed(IndexPiece(changes=changes))
        last = IndexPiece()
        last.end.rows = self._rows
        yield self._framed(last)

    def close(self) -> None:
        """Unblock compactions. Idempotent."""
        self._pin.release()

    def _framed(self, chunk: IndexPiece) -> bytes:
        content = chunk.SerializeToString()
        self._crc = int(google_crc32c.extend(self._crc, content))
        return _FRAME.pack(len(content), self._crc) + content

    def _keys(self, keys: list[bytes]) -> IndexKeys:
        index = self._index
        records = index.records_of(keys)
        histories: dict[bytes, bytes] = {}
        if index.histories:
            histories = {key: bytes(index.histories[key]) for key in keys if key in index.histories}
        leases = self._store.leases
        if records and max(records) >= self._bound:  # a key has changed since the file's revision
            leases = {key: leases[key] for key in keys if key in leases}
            keys, records = self._as_before(keys, records, histories, leases)
        self._rows += _count_rows(records) + sum(map(len, histories.values())) // OLDER_BYTES
        chunk = Chunk.of(keys, records)
        return IndexKeys(
            keys=keys,
            records=bytes(chunk.records),
            sizes=bytes(chunk.sizes),
            long_keys=histories.keys(),
            histories=histories.values(),
            leases=map(leases.get, keys, repeat(0)) if leases else (),
            dead=(position for position, record in enumerate(records) if not is_alive(record)),
        )

    def _as_before(
        self,
        keys: list[bytes],
        records: list[bytes],
        histories: dict[bytes, bytes],
        leases: dict[bytes, int],
    ) -> tuple[list[bytes], list[bytes]]:
        """Return keys and records rolled back to the file's revision.

        Histories and leases are changed in place. A crash may undo all later writes, and a revoke
        that is then replayed from the WAL must find the lease's former keys.
        """
        old_keys, old_records = [], []
        for key, current in zip(keys, records, strict=True):
            record = current
            if current >= self._bound:
                rows = histories.pop(key, current[OLDER_AT:]) + as_older(current)
                record = self._record_of(key, rows, histories, leases)
            if record:
                old_keys.append(key)
                old_records.append(record)
        return old_keys, old_records

    def _record_of(
        self, key: bytes, rows: bytes, histories: dict[bytes, bytes], leases: dict[bytes, int]
    ) -> bytes:
        """Return a key's record as of the file's revision, or b"" if it had no row yet.

        `rows` are all of its row keys. Its entries in `histories` and `leases` are set to match.
        """
        leases.pop(key, None)
        count = count_before(rows, self._bound)
        if not count:
            return b""
        row, older = row_of(rows, count - 1), rows[: (count - 1) * OLDER_BYTES]
        if is_tombstone(row):
            head = row + TOMBSTONE_NUMBERS
        else:
            kv = parse(self._store.value(row))
            if kv.lease:
                leases[key] = kv.lease
            create, version = kv.create_revision or main_of(row), kv.version or 1
            head = row + b"\0" + create.to_bytes(8, "big") + version.to_bytes(8, "big")
        record, history = assembled(head, older)
        if history:
            histories[key] = history
        return record


def _count_rows(records: list[bytes]) -> int:
    """Count the rows that are inline in `records`."""
    sizes = list(map(len, records))
    short_count = sizes.count(PUT_ROW_BYTES)
    head_count = len(sizes) - short_count
    older_bytes = sum(sizes) - short_count * PUT_ROW_BYTES - head_count * OLDER_AT
    elsewhere = sizes.count(OLDER_AT + len(ELSEWHERE))
    return len(sizes) + (older_bytes - elsewhere * len(ELSEWHERE)) // OLDER_BYTES


@dataclass(slots=True)
class SavedIndex:
    """A loaded index file. Its records are packed."""

    head: IndexHead
    index: KeyIndex
    leases: dict[bytes, int]
    rows: int = 0
    """The number of rows in the index."""


def read_saved(path: Path, marks: Collection[bytes], *, keeps_tombstone: bool) -> SavedIndex:
    """Load a saved index. It must have one of the database's `marks`, and this `keeps_tombstone`.

    Raises:
        UnfitIndexError: it is missing, corrupt, or belongs to another database.
    """
    try:
        with path.open("rb") as file:
            return _read(file, marks, keeps_tombstone)
    except FileNotFoundError:
        raise UnfitIndexError("there is no saved index") from None
    except (OSError, ProtobufDecodeError) as error:
        raise UnfitIndexError(f"the saved index cannot be read: {error}") from None


def _read(file: BinaryIO, marks: Collection[bytes], keeps_tombstone: bool) -> SavedIndex:
    chunks = _read_chunks(file)
    head = next(chunks).head
    if head.format != FORMAT or head.keeps_tombstone != keeps_tombstone:
        raise UnfitIndexError("the saved index was written by another version")
    if head.mark not in marks:
        raise UnfitIndexError("the saved index belongs to another database or a newer copy")
    saved = SavedIndex(head, KeyIndex(), {})
    index, leases = saved.index, saved.leases
    live: list[bytes] = []
    dead: list[bytes] = []
    for chunk in chunks:
        kind = chunk.WhichOneof("piece")
        if kind == "keys":
            part = chunk.keys
            keys = part.keys[:]
            if keys:
                index.packed.append(Chunk(keys, bytearray(part.sizes), bytearray(part.records)))
            index.histories.update(zip(part.long_keys, map(bytearray, part.histories), strict=True))
            if part.dead:
                gone = set(part.dead)
                dead += [keys[position] for position in part.dead]
                live += [key for position, key in enumerate(keys) if position not in gone]
            else:
                live += keys
            if part.leases:
                leases |= {
                    key: lease for key, lease in zip(keys, part.leases, strict=True) if lease
                }
        elif kind == "changes":
            index.key_counts.read(chunk.changes)
        elif kind == "end":
            saved.rows = chunk.end.rows
            index.live, index.dead = SortedList(live), SortedList(dead)
            return saved
    raise UnfitIndexError("the saved index is truncated")


def _read_chunks(file: BinaryIO) -> Iterator[IndexPiece]:
    """Yield a file's chunks, verifying their checksums."""
    crc = 0
    while True:
        frame = file.read(_FRAME.size)
        size, checksum = _FRAME.unpack(frame) if len(frame) == _FRAME.size else (0, 0)
        content = file.read(size) if 0 < size <= CHUNK_BYTES_MAX else b""
        crc = int(google_crc32c.extend(crc, content))
        if not content or len(content) != size or crc != checksum:
            raise UnfitIndexError("the saved index is corrupt")
        yield IndexPiece.FromString(content)
