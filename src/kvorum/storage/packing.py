"""Deletes rows of an LMDB table so that the remaining ones fill their pages.

LMDB merges a leaf page only when a delete leaves it less than a quarter full, so one row of 1 kB
can keep 4 KiB. New revisions are appended, and never fill that space again. LMDB has no setting for
this, but it can be led to merge:

1. Empty the values of the rows around the deleted ones, their *neighbors*.
2. Delete. The pages now look nearly empty, so LMDB merges them.
3. Restore the values in key order. Each page that overflows splits after the last row that fits.

All of this happens in the caller's transaction, so neither a reader nor a crash sees an empty
value. Each neighbor is read whole, even a large one that stays as it is: py-lmdb tells a value's
size without a copy only in a transaction that returns buffers, which any write invalidates.

Pages have no checksums. Near a damaged key, a lookup can miss a row or find another, and step 3
would then leave a value empty. So the keys must be in order, and each restored value must replace
an empty one. Otherwise the caller aborts the transaction, and deletes without packing.

Source: LMDB 0.9 mdb.c (FILL_THRESHOLD, mdb_rebalance, mdb_page_split).
"""

from __future__ import annotations

from typing import Any, Final

import lmdb

from kvorum.storage.lmdb_open import DAMAGE

NEIGHBORS: Final = 2
"""On each side. The rows that leave a page thin are so large that it has few of them."""


class DamagedNeighborError(Exception):
    """Packing has met a damaged key or page. The transaction must be aborted."""


def delete_and_pack(
    txn: lmdb.Transaction[bytes], table: Any, keys: list[bytes], inline_bytes: int
) -> set[bytes]:
    """Delete the rows of `keys` that a walk finds, and return their keys.

    Args:
        txn: a write transaction.
        table: the table's handle.
        keys: in ascending order.
        inline_bytes: a larger row has overflow pages, and takes hardly any of its leaf page.

    Raises:
        DamagedNeighborError
    """
    try:
        found, neighbors = _survey(txn, table, keys)
        rows: list[tuple[bytes, bytes]] = []
        for key in neighbors:
            value = txn.get(key, None, table)  # from the root: a cursor trusts its page's keys
            if value is None:
                raise DamagedNeighborError(f"a lookup misses the row {key.hex()}")
            if len(key) + len(value) <= inline_bytes:
                rows.append((key, value))
                txn.put(key, b"", db=table)
        for key in found:
            txn.delete(key, db=table)
        for key, value in rows:
            if txn.replace(key, value, db=table) != b"":
                raise DamagedNeighborError(f"the row {key.hex()} is not where it was written")
    except DAMAGE as error:
        raise DamagedNeighborError(str(error)) from error
    return set(found)


def _survey(
    txn: lmdb.Transaction[bytes], table: Any, keys: list[bytes]
) -> tuple[list[bytes], list[bytes]]:
    """Return those of `keys` that exist, and their neighbors.

    Each call of LMDB waits for the GIL afterwards. So a run of nearby keys takes one walk, and a
    key that the cursor has passed takes no call: few rows have a tail.
    """
    cursor, wanted = txn.cursor(table), set(keys)
    walked: list[bytes] = []
    reached = b""
    for key in keys:
        if key <= reached:
            continue
        if not cursor.set_range(key):
            break
        reached = cursor.key()
        if reached not in wanted:
            continue
        first = reached
        walked += _before(cursor, walked[-1] if walked else b"")
        cursor.set_range(first)
        kept = 0
        for reached in cursor.iternext(values=False):
            walked.append(reached)
            kept = 0 if reached in wanted else kept + 1
            if kept == NEIGHBORS:
                break
    if walked != sorted(set(walked)):
        raise DamagedNeighborError("rows are out of order")
    return [key for key in walked if key in wanted], [key for key in walked if key not in wanted]


def _before(cursor: lmdb.Cursor[bytes], last_walked: bytes) -> list[bytes]:
    keys: list[bytes] = []
    while len(keys) < NEIGHBORS and cursor.prev() and cursor.key() != last_walked:
        keys.insert(0, cursor.key())
    return keys
