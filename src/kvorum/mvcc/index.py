"""The in-memory key index: the revisions of each key, and the keys of a range.

A key's revisions are one byte string, its *record* (see `record`). That is a *head* of `OLDER_AT`
bytes, with the newest row key, the create revision and the version, and then the *older* row keys,
of `OLDER_BYTES` each. A key that was put once has only its row key, of `PUT_ROW_BYTES`. So a record
sorts like its newest row key. With 2.3 revisions a key takes about 140 bytes plus its name.

Existing keys are in `live`, and those whose newest revision is a tombstone in `dead`. So a range at
the current revision is a slice of `live`, and its count takes two bisections.

A record is either in the dict `records`, which is fast, or in `packed`, which is small. The dict
takes new keys and accessed packed ones until it has `loose_max`. After a start from a saved index
all are packed. Read them through `record` or `records_of`.

Invariants
    I1  a key is in exactly one of `live` and `dead`, and either in `records` or in `packed`
    I2  records are canonical, so a loaded index equals the one that was saved
    I3  `histories` has the older rows of exactly those keys whose record says so

Source: docs/facts/disk.md, "Compaction".
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from sortedcontainers import SortedList

from kvorum.mvcc.key_count_log import KeyCountLog
from kvorum.mvcc.keyvalue import key_of
from kvorum.mvcc.packed import CHUNK_KEYS_MAX, Chunk, PackedRecords
from kvorum.mvcc.record import (
    COPIED_BYTES_MAX,
    CREATE_AT,
    ELSEWHERE,
    MARK_AT,
    OLDER_AT,
    OLDER_BYTES,
    PUT_PADDING,
    TOMBSTONE_NUMBERS,
    as_older,
    count_before,
    inline_rows,
    is_alive,
    numbers_of,
    put_head,
    row_of,
    without_older,
)
from kvorum.mvcc.revision import PUT_ROW_BYTES, TOMBSTONE_MARK, first_row, is_tombstone
from kvorum.runtime.clock import let_threads_run

Row = tuple[bytes, bytes]
"""A row key and its stored value."""

LOOSE_KEYS_MAX: Final = 170_000
"""Unpacked records: about 20 MiB. With a few more, the dict would double its table."""

# A delete of this many keys updates the containers in bulk.
_BULK_DELETE_KEYS = 64

# Keys scanned at a time by a range at an older revision.
_WALK_KEYS = 1024


class KeyIndex:
    """The revisions of each key, and the keys of a range.

    A range's `end` is None for `start` alone, and b"" for every key from `start` on.
    """

    __slots__ = ("dead", "histories", "key_counts", "live", "loose_max", "packed", "records")

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}
        self.histories: dict[bytes, bytearray] = {}
        self.live: SortedList[bytes] = SortedList()
        self.dead: SortedList[bytes] = SortedList()
        self.key_counts = KeyCountLog()
        self.packed = PackedRecords()
        self.loose_max = LOOSE_KEYS_MAX

    # Records.

    def record(self, key: bytes) -> bytes | None:
        """Return a key's record (see the module `record`), or None if it is unknown."""
        record = self.records.get(key)
        if record is None and self.packed.chunks:
            record = self.packed.get(key)
            if record is not None and len(self.records) < self.loose_max:
                self._unpack(key)
        return record

    def records_of(self, keys: list[bytes]) -> list[bytes]:
        """Return the records of known keys, which must be sorted."""
        records = self.records
        if not self.packed.chunks:
            return list(map(records.__getitem__, keys))
        others = [key for key in keys if key not in records]
        packed_records = self.packed.get_many(others)
        if len(packed_records) == len(keys):
            return packed_records
        packed = iter(packed_records)
        return [records.get(key) or next(packed) for key in keys]

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over all keys and records, unordered. The index must not change meanwhile."""
        return chain(
            self.records.items(), chain.from_iterable(map(Chunk.items, self.packed.chunks))
        )

    def _unpack(self, key: bytes) -> bytes:
        """Move a packed key and its neighbors into the dict. Returns its record."""
        self.records.update(self.packed.pop(self.packed.position_of(key)).items())
        return self.records[key]

    def _share_key(self, key: bytes) -> None:
        """Make the dict use this key object, so that all containers share one."""
        if key in self.records:
            self.records[key] = self.records.pop(key)

    def _replace(self, key: bytes, record: bytes) -> None:
        if key in self.records:
            self.records[key] = record
        else:
            self.packed.put(key, record)

    # Changes.

    def put(self, key: bytes, row: bytes, main: int) -> tuple[int, int]:
        """Add a put's `row` key, of revision `main`. Returns the create revision and version."""
        records = self.records
        record = records.get(key) or self.record(key)
        if record is None:
            if len(records) < self.loose_max:
                records[key] = row
            else:
                self.packed.put(key, row)
            self.live.add(key)
            self.key_counts.add(main, key, birth=True)
            return main, 1
        if record[MARK_AT:CREATE_AT] == TOMBSTONE_MARK:  # `not is_alive`, inlined
            self._share_key(key)
            self.dead.remove(key)
            self.live.add(key)
            self.key_counts.add(main, key, birth=True)
        return self.follow(key, record, row, main)

    def follow(self, key: bytes, record: bytes, row: bytes, main: int) -> tuple[int, int]:
        """Like `put`, for a key that has `record`, but without updating `live` and `dead`."""
        if len(record) == PUT_ROW_BYTES:
            create = int.from_bytes(record[:8], "big")  # the revision of its only put
            self._replace(key, put_head(row, create, 2) + record + PUT_PADDING)
            return create, 2
        numbers: tuple[int, int] = numbers_of(record)
        create, version = numbers
        if not create:  # a tombstone
            create = main
        version += 1
        self._replace(key, put_head(row, create, version) + self._with_older(key, record))
        return create, version

    def _with_older(self, key: bytes, record: bytes) -> bytes:
        """Return the older rows of a key's next record, or `ELSEWHERE` if `histories` has them."""
        older = record[OLDER_AT:]
        if older == ELSEWHERE:
            self.histories[key] += record[:OLDER_BYTES]
            return older
        older += as_older(record)
        if len(older) <= COPIED_BYTES_MAX:
            return older
        self.histories[key] = bytearray(older)
        return ELSEWHERE

    def delete(self, keys: list[bytes], rows: Iterable[bytes], main: int) -> None:
        """Add a tombstone from `rows` to each of `keys`, which are the `live_keys` of one range."""
        if len(keys) >= _BULK_DELETE_KEYS:
            self._delete_many(keys, rows, main)
            return
        for key, row in zip(keys, rows, strict=True):
            record = self.record(key)
            assert record is not None
            self.live.remove(key)
            self._share_key(key)
            self.append_tombstone(key, record, row)
            self.key_counts.add(main, key, birth=False)
            self.dead.add(key)

    def append_tombstone(self, key: bytes, record: bytes, row: bytes) -> None:
        """Append a tombstone to a record, without updating `live` and `dead`."""
        self._replace(key, row + TOMBSTONE_NUMBERS + self._with_older(key, record))

    def _delete_many(self, keys: list[bytes], rows: Iterable[bytes], main: int) -> None:
        """Delete keys that are contiguous in `live`, with bulk operations.

        They may be all keys of the store, and no request is served meanwhile.
        """
        records, append_tombstone = self.records, self.append_tombstone
        for key, row in zip(keys, rows, strict=True):
            # Even beyond `loose_max`: it is faster, and the next compaction removes them.
            record = records.get(key) or self._unpack(key)
            if len(record) == PUT_ROW_BYTES:  # `append_tombstone`, inlined
                records[key] = b"%b%b%b\0" % (row, TOMBSTONE_NUMBERS, record)
            else:
                append_tombstone(key, record, row)
            let_threads_run()
        self.key_counts.add_deaths(main, keys)
        low = self.live.bisect_left(keys[0])
        del self.live[low : low + len(keys)]
        self.dead.update(keys)

    # Reads at the current revision.

    def live_range(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Iterate over a range's live keys in order. The index must not change meanwhile."""
        keys: Iterator[bytes] = self.live.irange(start, end or None, inclusive=(True, False))
        return keys

    def live_records(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Yield the records of a range's live keys, reading ahead by at most a factor of two."""
        keys, count = self.live_range(start, end), 1
        while batch := list(islice(keys, count)):
            yield from self.records_of(batch)
            let_threads_run()
            count = min(2 * count, _WALK_KEYS)

    def live_keys(self, start: bytes, end: bytes | None, limit: int = 0) -> list[bytes]:
        """Return a range's live keys in order, at most `limit` (0: all)."""
        if end is None:
            record = self.record(start)
            return [start] if record is not None and is_alive(record) else []
        keys = self.live_range(start, end)
        return list(islice(keys, limit) if limit > 0 else keys)

    def newest_rows(self, start: bytes, end: bytes | None, limit: int = 0) -> list[bytes]:
        """Return the row keys of a range's live keys, in key order."""
        records = self.records_of(self.live_keys(start, end, limit))
        return [record[:PUT_ROW_BYTES] for record in records]

    def count(self, start: bytes, end: bytes | None) -> int:
        """Count the live keys in a range, in O(log n)."""
        live = self.live
        if end is None:
            record = self.record(start)
            return 1 if record is not None and is_alive(record) else 0
        high: int = live.bisect_left(end) if end else len(live)
        low: int = live.bisect_left(start)
        return max(0, high - low)

    def count_dead(self, start: bytes, end: bytes) -> int:
        """Count the deleted, uncompacted keys in a range, in O(log n)."""
        high: int = self.dead.bisect_left(end) if end else len(self.dead)
        low: int = self.dead.bisect_left(start)
        return max(0, high - low)

    # Reads at an older revision, not below the compact revision.

    def row_at(self, key: bytes, revision: int) -> bytes | None:
        """Return the row key of `key` at `revision`, or None if it did not exist."""
        record = self.record(key)
        return None if record is None else self._row_before(key, record, first_row(revision + 1))

    def held(self, rows: Iterable[Row], revision: int) -> list[Row]:
        """Filter rows, none above `revision`, to those visible at it. Cost: 0.6 µs a row."""
        record_of, bound = self.record, first_row(revision + 1)
        newest = []
        for item in rows:
            key = key_of(item[1])
            record = record_of(key)
            if record is not None and self._row_before(key, record, bound) == item[0]:
                newest.append(item)
        return newest

    def rows_at(
        self, start: bytes, end: bytes | None, revision: int, limit: int = 0
    ) -> list[bytes]:
        """Return the row keys of a range at `revision`, in key order.

        Cost: O(keys from `start` to the last result), deleted ones included.
        """
        if end is None:
            row = self.row_at(start, revision)
            return [] if row is None else [row]
        walk = min(limit, _WALK_KEYS) if limit > 0 else _WALK_KEYS
        result: list[bytes] = []
        next_start: bytes | None = start
        while next_start is not None:
            rows, next_start, _ = self.rows_from(next_start, end, revision, walk)
            result += rows
            if 0 < limit <= len(result):
                return result[:limit]
        return result

    def rows_from(
        self, start: bytes, end: bytes, revision: int, count: int
    ) -> tuple[list[bytes], bytes | None, int]:
        """Scan the next `count` keys of a range at `revision`.

        Returns:
            The row keys of those that existed then, in key order; the next start key, or None at
                the end; and the number of keys visited.
        """
        bound = first_row(revision + 1)
        keys, next_start = self.known_keys(start, end, count)
        records = self.records_of(keys)
        dead = next(self.dead.irange(start, next_start or end or None, (True, False)), None)
        if dead is None and max(records, default=b"") < bound:  # none has changed since
            return [record[:PUT_ROW_BYTES] for record in records], next_start, len(keys)
        rows = [
            self._row_before(key, record, bound) for key, record in zip(keys, records, strict=True)
        ]
        return [row for row in rows if row is not None], next_start, len(keys)

    def known_keys(self, start: bytes, end: bytes, count: int) -> tuple[list[bytes], bytes | None]:
        """Return a range's first keys, live or dead, and the next start key (None at the end)."""
        live = list(islice(self.live.irange(start, end or None, (True, False)), count))
        dead = list(islice(self.dead.irange(start, end or None, (True, False)), count))
        # Beyond the last key of a full list, the merge could miss keys.
        lasts = [keys[-1] for keys in (live, dead) if len(keys) == count]
        keys = sorted(live + dead) if dead else live
        if not lasts:
            return keys, None
        last = min(lasts)
        del keys[bisect_right(keys, last) :]
        return keys, last + b"\0"

    def count_at(self, start: bytes, end: bytes | None, revision: int) -> int:
        """Count the keys of a range at `revision`. For the cost see `key_count_log`."""
        count, nets = self.count_terms(start, end, revision)
        return count - sum(net for net, _ in nets)

    def count_terms(
        self, start: bytes, end: bytes | None, revision: int
    ) -> tuple[int, Iterator[tuple[int, int]]]:
        """Return `count_at` in steps: a count, and what to subtract (`KeyCountLog.nets_after`)."""
        if end is None:
            return (1 if self.row_at(start, revision) is not None else 0), iter(())
        if end and end <= start:
            return 0, iter(())
        return self.count(start, end), self.key_counts.nets_after(revision, start, end)

    def _row_before(self, key: bytes, record: bytes, bound: bytes) -> bytes | None:
        """Return a key's newest row below `bound`, or None if it is a tombstone or missing."""
        if record < bound:
            return record[:PUT_ROW_BYTES] if is_alive(record) else None
        row = self.last_before(key, record, bound)
        return None if row is None or is_tombstone(row) else row

    def last_before(self, key: bytes, record: bytes, bound: bytes) -> bytes | None:
        """Return a key's last older row below `bound`. Its `record` must not be below `bound`."""
        if len(record) == PUT_ROW_BYTES:
            return None
        older = self._older(key, record)
        count = count_before(older, bound)
        return row_of(older, count - 1) if count else None

    def rows_since(self, key: bytes, bound: bytes, count_max: int) -> list[bytes] | None:
        """Return a key's rows from `bound` on, or None if they are more than `count_max`."""
        record = self.records.get(key)
        if record is None and self.packed.chunks:
            record = self.packed.get(key)  # `record` would unpack hundreds of neighbors
        if record is None or record < bound:
            return []
        older = self._older(key, record)
        first, count = count_before(older, bound), len(older) // OLDER_BYTES
        if count - first >= count_max:
            return None
        rows = [row_of(older, position) for position in range(first, count)]
        rows.append(row_of(as_older(record), 0))
        return rows

    def _older(self, key: bytes, record: bytes) -> bytes | bytearray:
        older = record[OLDER_AT:]
        return self.histories[key] if older == ELSEWHERE else older

    # Compaction.

    def sweep(self, revision: int, *, keeps_tombstone: bool) -> Iterator[list[bytes]]:
        """Drop what a compaction deletes, and yield the row keys in batches of about 1 ms.

        The index may change between batches. Cost: 0.5 µs a key, 2 µs if it loses rows.

        With `keeps_tombstone`, a tombstone at exactly the compact `revision` stays.
        """
        bound = first_row(revision + 1)
        tombstone_bound = first_row(revision) if keeps_tombstone else bound
        # Long histories first, so that no chunk has many rows to drop.
        yield from self._sweep_keys(list(self.histories), bound, tombstone_bound)
        start = b""
        while (position := self.packed.position_from(start)) >= 0:
            start = self.packed.chunks[position].keys[-1] + b"\0"
            yield self._sweep_chunk(position, bound, tombstone_bound)
        # The dict comes last: between batches a record may move into it, but never out of it.
        yield from self._sweep_keys(list(self.records), bound, tombstone_bound)

    def _sweep_keys(
        self, keys: list[bytes], bound: bytes, tombstone_bound: bytes
    ) -> Iterator[list[bytes]]:
        removed: list[bytes] = []
        for count, key in enumerate(keys, 1):
            removed += self._sweep_key(key, self.record(key) or b"", bound, tombstone_bound)
            if count % _WALK_KEYS == 0 or len(removed) >= CHUNK_KEYS_MAX:
                yield removed
                removed = []
        yield removed

    def _sweep_chunk(self, position: int, bound: bytes, tombstone_bound: bytes) -> list[bytes]:
        """Sweep a packed chunk as a dict, which is twice as fast as changing it in place."""
        unpacked = dict(self.packed.chunks[position].items())
        removed: list[bytes] = []
        # `_sweep_key` changes the keys that it finds in `records`, so the chunk stands in for that.
        loose, self.records = self.records, unpacked
        for key, record in list(unpacked.items()):
            removed += self._sweep_key(key, record, bound, tombstone_bound)
        self.records = loose
        if removed:
            self.packed.replace(position, unpacked)
        return removed

    def _sweep_key(
        self, key: bytes, record: bytes, bound: bytes, tombstone_bound: bytes
    ) -> list[bytes]:
        """Drop and return a key's rows before `last`, its newest one below `bound`.

        `last` goes too if it is a tombstone below `tombstone_bound`.
        """
        if len(record) <= OLDER_AT and is_alive(record):  # its only row
            return []
        if record >= bound:
            last = self.last_before(key, record, bound)
        elif is_alive(record) and len(record) >= OLDER_AT + OLDER_BYTES:
            # The common case, without a search: only the newest row stays.
            self._replace(key, without_older(record[:OLDER_AT]))
            return inline_rows(record)
        else:  # the newest row is a tombstone, or the older ones are in `histories`
            last = record[:OLDER_BYTES].removesuffix(PUT_PADDING)
        if last is None:
            return []
        return self.drop(
            key, last + b"\0" if is_tombstone(last) and last < tombstone_bound else last
        )

    def drop(self, key: bytes, bound: bytes) -> list[bytes]:
        """Drop a key's rows below `bound`, except its newest if that is a put.

        A deleted key that loses its last row leaves the index.

        Returns:
            Their row keys, oldest first, with tombstone marks.
        """
        record = self.record(key)
        if record is None or len(record) == PUT_ROW_BYTES:
            return []
        older, head = self._older(key, record), record[:OLDER_AT]
        dropped_count = count_before(older, bound)
        rows = [row_of(older, position) for position in range(dropped_count)]
        if dropped_count * OLDER_BYTES < len(older):  # some older rows stay
            if dropped_count:
                self._keep(key, head, older, dropped_count)
            return rows
        self.histories.pop(key, None)
        newest = head[:OLDER_BYTES]  # the row key, with the mark of a tombstone
        if newest.endswith(TOMBSTONE_MARK) and newest < bound:
            if self.records.pop(key, None) is None:
                self.packed.remove(key)
            self.dead.remove(key)
            rows.append(newest)
        elif dropped_count:
            self._replace(key, without_older(head))
        return rows

    def _keep(self, key: bytes, head: bytes, older: bytes | bytearray, dropped: int) -> None:
        """Drop the first `dropped` of a key's older rows, and keep the rest."""
        if isinstance(older, bytearray):
            del older[: dropped * OLDER_BYTES]  # moves the start, copies nothing
            if len(older) > COPIED_BYTES_MAX:
                return
            del self.histories[key]
            dropped = 0  # the rest now fits into the record, and is already cut
        self._replace(key, head + older[dropped * OLDER_BYTES :])
