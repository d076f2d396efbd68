"""Fills an empty key index with the rows of the bucket `key`. `restore` drives it."""

from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.keyvalue import key_of, summary_of
from kvorum.mvcc.record import TOMBSTONE_NUMBERS, first_known, is_alive
from kvorum.mvcc.revision import PUT_ROW_BYTES, check_row, main_of
from kvorum.storage.files import Row


class RowIndexer:
    """Builds each key's record (see `record`) and notes its lease, but does not sort the keys.

    Cost: 3 µs a row in pure Python, a quarter of it for reading.
    """

    def __init__(self, index: KeyIndex, leases: dict[bytes, int], compact_revision: int) -> None:
        self._index = index
        self._leases = leases
        self._compact_revision = compact_revision
        self.revision = 0
        """The highest main revision so far."""

    def add(self, rows: list[Row]) -> None:
        """Add the next rows.

        Raises:
            CorruptionError: a row is invalid.
        """
        # One flat loop with local names: each extra call costs 25 ms per 400,000 rows.
        index, leases, main = self._index, self._leases, self.revision
        records = index.records
        main_bytes = main.to_bytes(8, "big")
        for row, stored in rows:
            if row[:8] != main_bytes:
                check_row(row)
                main_bytes, main = row[:8], main_of(row)
            if len(row) != PUT_ROW_BYTES:
                check_row(row)
                self._add_tombstone(row, main, key_of(stored))
                continue
            key, create, version, lease = summary_of(stored)
            record = records.get(key)
            if record is None:
                # The key's first revision since the last compaction, whose numbers summarize the
                # earlier ones. The empty row of `restore --bump-revision` has none.
                create, version = create or main, version or 1
                is_first = create == main and version == 1
                records[key] = row if is_first else first_known(row, create, version)
                if create == main:
                    self._note_birth(main, key)
            else:
                if not is_alive(record):
                    self._note_birth(main, key)
                index.follow(key, record, row, main)
            if lease:
                leases[key] = lease
            elif leases:
                leases.pop(key, None)
        self.revision = main

    def _note_birth(self, main: int, key: bytes) -> None:
        if main > self._compact_revision:  # older counts cannot be requested
            self._index.key_counts.add(main, key, birth=True)

    def _add_tombstone(self, row: bytes, main: int, key: bytes) -> None:
        index = self._index
        record = index.records.get(key)
        if record is None:
            # A compaction kept only this tombstone; the next one deletes it.
            index.records[key] = row + TOMBSTONE_NUMBERS
        else:
            if is_alive(record):
                index.key_counts.add(main, key, birth=False)
            index.append_tombstone(key, record, row)
        self._leases.pop(key, None)
