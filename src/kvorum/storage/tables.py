"""The tables of an LMDB file that is open for writing, and how a bucket's rows go into them."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, final

import lmdb

from kvorum.errors import CorruptionError
from kvorum.storage.buckets import KEY, TABLES, Bucket
from kvorum.storage.layouts import (
    SPLIT,
    TAIL_TABLES,
    WHOLE,
    Splitter,
    can_split,
    layout_of,
    marker_of,
    table_name,
    tail_key,
)
from kvorum.storage.packing import delete_and_pack

LONG_KEYS_TABLE: Final = b"kvorum.longKeys"
TABLES_COUNT: Final = len(TABLES) + 1 + len(TAIL_TABLES)

Row = tuple[bytes, bytes]


@final
class Tables:
    """Opens a file's tables. A file without any gets those of `new_layout`.

    Raises:
        ConfigError: the file has the layout of a later release.
        CorruptionError: its marker is corrupt, or a table is missing.
        lmdb.Error: it cannot be read or written.
    """

    def __init__(self, path: Path, env: lmdb.Environment, new_layout: int) -> None:
        stat = env.stat()
        is_new = stat["entries"] == 0
        with env.begin(write=True) as txn:
            if is_new and new_layout != WHOLE:
                txn.put(KEY.name, marker_of(new_layout))
            marker = txn.get(KEY.name)
            layout = layout_of(path, marker)
            names = [table_name(bucket, layout) for bucket in TABLES]
            tail_names = list(TAIL_TABLES) if layout == SPLIT else []
            # Others may be missing: the first release had no `kvorum.marks`.
            for name in [names[KEY.index], *tail_names]:
                if not is_new and txn.get(name) is None:
                    raise CorruptionError(path, None, f"the table {name.decode()} is missing")
            self.buckets = [env.open_db(name, txn=txn) for name in names]
            self.tails = [env.open_db(name, txn=txn) for name in tail_names]
            self.long_keys = env.open_db(LONG_KEYS_TABLE, txn=txn)
        self.layout = layout
        self.splitter = Splitter(path, layout, stat["psize"])

    def append(self, txn: lmdb.Transaction[bytes], bucket: Bucket, rows: Sequence[Row]) -> None:
        """Add sorted rows after the bucket's last one. That needs no search, and fills pages."""
        if bucket is not KEY or not self.tails:
            _append(txn, self.buckets[bucket.index], rows)
            return
        heads, head_bytes_min = list(rows), self.splitter.head_bytes_min
        tails: list[list[Row]] = [[] for _ in self.tails]
        for place, (key, value) in enumerate(heads):
            if len(value) >= head_bytes_min:
                parts = self.splitter.split(key, value)
                heads[place] = key, parts[0]
                for number in range(len(parts) - 1):
                    tails[number].append((tail_key(key, number), parts[number + 1]))
        _append(txn, self.buckets[KEY.index], heads)
        for number, table in enumerate(self.tails):
            _append(txn, table, tails[number])

    def change(
        self,
        txn: lmdb.Transaction[bytes],
        bucket: Bucket,
        keys: list[bytes],
        values: dict[bytes, bytes | None],
        *,
        packs: bool,
    ) -> None:
        """Put rows anywhere in the bucket, and delete those whose value is None.

        With `packs`, deletes in the bucket `key` leave their pages well filled; see `packing`.
        """
        table = self.buckets[bucket.index]
        deleted, done = [key for key in keys if values[key] is None], set[bytes]()
        if packs and bucket is KEY:
            done = delete_and_pack(txn, table, deleted, self.splitter.inline_bytes)
        # A damaged key can hide rows from a walk. A head that stayed could bring back its key.
        for key in deleted:
            if key not in done:
                txn.delete(key, db=table)
        if bucket is KEY:  # a replaced value loses its tails too
            self._delete_tails(txn, [key for key in keys if can_split(key)], packs=packs)
        for key in keys:
            value = values[key]
            if value is not None:
                parts = self.splitter.split(key, value) if bucket is KEY else [value]
                txn.put(key, parts[0], db=table)
                for number, tail in enumerate(parts[1:]):
                    txn.put(tail_key(key, number), tail, db=self.tails[number])

    def _delete_tails(
        self, txn: lmdb.Transaction[bytes], rows: list[bytes], *, packs: bool
    ) -> None:
        for number, table in enumerate(self.tails):
            keys = [tail_key(row, number) for row in rows]
            if packs:
                delete_and_pack(txn, table, keys, self.splitter.inline_bytes)
            else:
                _delete_existing(txn, table, keys)


def _delete_existing(txn: lmdb.Transaction[bytes], table: Any, keys: list[bytes]) -> None:
    """Delete those of the sorted `keys` that exist, which may be few.

    Each call of LMDB waits for the GIL afterwards, and a key that the cursor has passed takes none.
    """
    with txn.cursor(table) as cursor:
        reached = b""
        for key in keys:
            if key > reached:
                if not cursor.set_range(key):
                    break
                reached = cursor.key()
            if key == reached:
                cursor.delete()
                reached = cursor.key()


def _append(txn: lmdb.Transaction[bytes], table: Any, rows: Sequence[Row]) -> None:
    if rows:
        with txn.cursor(table) as cursor:
            _, count = cursor.putmulti(rows, append=True)
        assert count == len(rows), "the rows are not in order"
