"""Writes LMDB databases as releases up to 0.8.0 did. tests/compat has those of real releases."""

from collections.abc import Iterable, Mapping
from hashlib import sha256
from itertools import chain
from pathlib import Path

import lmdb

from kvorum.storage.buckets import BUCKETS
from kvorum.storage.files import Row, open_database

KINDS = ("layout 1", "layout 2", "format 3")
PAGE_BYTES = 4096
HEAD_BYTES, TAIL_BYTES = 2013, 2019
"""What fills half a leaf page."""
_NUMBERS = {bucket.name: bucket.index for bucket in BUCKETS}


def write_old(path: Path, tables: Mapping[bytes, Iterable[Row]], kind: str = "layout 2") -> Path:
    """Create a database with these rows. `tables` are buckets, or `kvorum.marks`."""
    stored: dict[bytes, list[Row]] = {name: [] for name in (*_NUMBERS, *tables)}
    stored[b"kvorum.longKeys"] = []
    for name, rows in tables.items():
        for key, value in rows:
            if len(key) > 511:
                short = bytes([_NUMBERS[name]]) + sha256(key).digest()
                stored[b"kvorum.longKeys"].append((short, len(key).to_bytes(4) + key + value))
            else:
                stored[name].append((key, value))
    if kind == "layout 2":
        stored |= _split(stored.pop(b"key"))
    options = {"map_size": 1 << 30, "max_dbs": 20, "lib_version": int(kind == "format 3")}
    with (
        lmdb.open(str(path), subdir=False, sync=False, lock=False, mode=0o600, **options) as env,
        env.begin(write=True) as txn,
    ):
        if kind == "layout 2":
            txn.put(b"key", b"kvorum layout 2")
        for name, rows in stored.items():
            txn.cursor(env.open_db(name, txn=txn)).putmulti(rows)
    return path


def _split(rows: list[Row]) -> dict[bytes, list[Row]]:
    heads, firsts, seconds = [], [], []
    for key, value in rows:
        head = len(value) - (len(value) + 16) % PAGE_BYTES
        head, half = (HEAD_BYTES, HEAD_BYTES) if head < 0 else (head, head + TAIL_BYTES)
        if len(key) != 17 or not head <= len(value) <= half + PAGE_BYTES // 8:
            heads.append((key, value))
            continue
        heads.append((key, value[:head]))
        firsts.append((key[:8] + b"1" + key[15:], value[head : head + TAIL_BYTES]))
        if len(value) >= head + TAIL_BYTES:
            seconds.append((key[:8] + b"2" + key[15:], value[head + TAIL_BYTES :]))
    return {b"kvorum.values": heads, b"kvorum.tails1": firsts, b"kvorum.tails2": seconds}


def read_tables(path: Path) -> dict[bytes, list[Row]]:
    """Return the rows of each bucket of a database in either format."""
    with open_database(path) as file:
        return {name: [*chain.from_iterable(file.rows(name))] for name in file.bucket_names()}


def make_old(path: Path, kind: str = "layout 2", *, marks: Iterable[Row] = ()) -> Path:
    """Replace a database with an old one that has the same rows."""
    tables = read_tables(path)
    path.unlink()
    return write_old(path, {**tables, b"kvorum.marks": marks}, kind)
