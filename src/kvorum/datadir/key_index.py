"""The key index of a database file that no member has open.

It holds only the latest row of each live key: about 150 bytes plus the key. A member that starts
from the file needs more.
"""

from collections.abc import Iterator

from kvorum.mvcc.keyvalue import summary_of
from kvorum.mvcc.revision import PUT_ROW_BYTES, check_row, first_row
from kvorum.storage.buckets import KEY
from kvorum.storage.files import DatabaseFile, Row


class OfflineIndex:
    """The live keys after the rows that it has been given."""

    def __init__(self) -> None:
        self._rows: dict[bytes, bytes] = {}

    @classmethod
    def read(cls, database: DatabaseFile, revision: int) -> OfflineIndex:
        """Return the index of `database` at `revision`. Raises CorruptionError."""
        index = cls()
        for rows in rows_until(database, revision):
            index.add(rows)
        return index

    def add(self, rows: list[Row]) -> None:
        """Validate and apply the next rows of the `key` bucket. Raises CorruptionError."""
        latest = self._rows
        for row, stored in rows:
            check_row(row)
            key = summary_of(stored)[0]  # the key that the KeyValue names
            if len(row) == PUT_ROW_BYTES:  # the row key of a deletion is one byte longer
                latest[key] = row
            else:
                latest.pop(key, None)

    @property
    def key_count(self) -> int:
        """The keys that a client sees. The row of `restore --bump-revision` has no key."""
        return len(self._rows) - (b"" in self._rows)

    def live_rows(self) -> list[bytes]:
        """Return, in order, the row keys that a compaction keeps, that of `--bump-revision` too."""
        return sorted(self._rows.values())


def live_rows(database: DatabaseFile, revision: int) -> list[bytes]:
    """Return, in order, the row keys of the keys that are live at `revision`."""
    return OfflineIndex.read(database, revision).live_rows()


def rows_until(database: DatabaseFile, revision: int) -> Iterator[list[Row]]:
    """Yield the rows of the `key` bucket up to and including `revision`."""
    end = first_row(revision + 1)
    for rows in database.rows(KEY.name):
        for row, _ in (rows[0], rows[-1]):
            check_row(row)
        if rows[-1][0] >= end:
            if last := [row for row in rows if row[0] < end]:
                yield last
            return
        yield rows
