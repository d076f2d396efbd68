"""Builds bbolt files, and corrupts them in ways that their checksums do not detect."""

import struct
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import chain
from mmap import mmap
from pathlib import Path

from kvorum.storage.bbolt import BoltLayout
from kvorum.storage.bbolt.format import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET_FLAG,
    COUNT_MANY,
    FREELIST,
    HEADER_BYTES,
    LEAF_ELEMENT,
    META_BYTES,
    PAGE_HEADER,
    Meta,
    unpack_meta,
)
from kvorum.storage.bbolt.pages import Pages, branch_children, bucket_of, parse_leaf
from kvorum.storage.files import DatabaseFile

Row = tuple[bytes, bytes]
SMALL_PAGE = 1024

_NUMBERS = {1: "<B", 2: "<H", 4: "<I", 8: "<Q"}
_HEADER_FIELDS = {"id": (0, 8), "flags": (8, 2), "count": (10, 2), "overflow": (12, 4)}
_LEAF_FIELDS = {"flags": 0, "pos": 4, "key_size": 8, "value_size": 12}


def build(
    buckets: Mapping[bytes, Sequence[Row]], page_size: int = SMALL_PAGE, *, dense: bool = False
) -> bytearray:
    """The bytes of a valid file."""
    sources = [(name, lambda rows=rows: iter([rows])) for name, rows in sorted(buckets.items())]
    return bytearray(b"".join(BoltLayout(sources, page_size=page_size, dense=dense).chunks()))


def write(directory: Path, data: bytes) -> Path:
    path = directory / "db"
    path.write_bytes(data)
    return path


def rows_of(count: int, value_size: int = 40, prefix: bytes = b"k") -> list[Row]:
    values = (as_key_value(bytes([n & 0xFF]) * value_size) for n in range(count))
    return [(prefix + b"%08d" % n, value) for n, value in enumerate(values)]


def as_key_value(value: bytes) -> bytes:
    """Overwrite the first bytes, so that it parses as a KeyValue. A short one becomes empty."""
    size = len(value) - 5
    length = bytes(size >> shift & 0x7F | (0x80 if shift < 21 else 0) for shift in (0, 7, 14, 21))
    return b"\x2a" + length + value[5:] if size >= 0 else b""


def without_checksums(data: bytes | bytearray) -> bytearray:
    """The same pages as bbolt or Kvorum 0.9.0 writes them. Both meta pages must be valid."""
    plain = bytearray(data)
    meta = max(meta_of(data, 0), meta_of(data, 1), key=lambda one: one.txid)
    pages = Pages.mapped(Path("forged"), _mapped(data), meta)

    def rewrite(page_id: int, flag: int) -> None:
        kind, page = pages.read(page_id, b"", None)
        if kind == BRANCH:
            keys, children = branch_children(page_id, page)
            body = _plain_body(
                BRANCH_ELEMENT,
                [(key, b"") for key in keys],
                lambda at, pos, key, _: (pos, key, children[at]),
            )
            for child in children:
                rewrite(child, flag)
        else:
            rows = parse_leaf(page_id, page, flag)
            body = leaf_body([bucket(*row) for row in rows] if flag else rows, flag)
        start, end = page[1] + HEADER_BYTES, page[2]
        plain[start:end] = body.ljust(end - start, b"\0")

    def leaf_body(rows: list[Row], flag: int) -> bytes:
        return _plain_body(LEAF_ELEMENT, rows, lambda _, *numbers: (flag, *numbers))

    def bucket(name: bytes, value: bytes) -> Row:
        root, inline = bucket_of(0, name, value)
        if root:
            rewrite(root, 0)
            return name, value
        return name, value[: 2 * HEADER_BYTES] + leaf_body(inline, 0)

    rewrite(meta.root, BUCKET_FLAG)
    pages.window.close()
    return plain


def _mapped(data: bytes | bytearray) -> mmap:
    mapped = mmap(-1, len(data))
    mapped.write(data)
    return mapped


def _plain_body(element: struct.Struct, rows: list[Row], numbers) -> bytes:
    pos, elements = 16 * len(rows), []
    for at, (key, value) in enumerate(rows):
        elements.append(element.pack(*numbers(at, pos, len(key), len(value))))
        pos += len(key) + len(value) - 16
    return b"".join([*elements, *chain.from_iterable(rows)])


def meta_of(data: bytes | bytearray, number: int = 0) -> Meta:
    page_size = SMALL_PAGE
    if number:
        page_size = meta_of(data).page_size
    start = number * page_size + HEADER_BYTES
    meta = unpack_meta(bytes(data[start : start + META_BYTES]))
    assert isinstance(meta, Meta), meta
    return meta


def put_meta(data: bytearray, meta: Meta, number: int) -> None:
    start = number * meta.page_size + HEADER_BYTES
    data[start : start + META_BYTES] = meta.pack()


def change_metas(data: bytearray, **changes: int) -> None:
    """Set fields of both metas, with the right checksums."""
    metas = meta_of(data, 0), meta_of(data, 1)
    for number, meta in enumerate(metas):
        put_meta(data, replace(meta, **changes), number)


def set_number(data: bytearray, offset: int, value: int, size: int) -> None:
    struct.pack_into(_NUMBERS[size], data, offset, value)


def set_header(
    data: bytearray, page_id: int, field: str, value: int, page_size: int = SMALL_PAGE
) -> None:
    offset, size = _HEADER_FIELDS[field]
    set_number(data, page_id * page_size + offset, value, size)


def set_leaf_element(data: bytearray, page_id: int, index: int, field: str, value: int) -> None:
    at = page_id * SMALL_PAGE + HEADER_BYTES + 16 * index + _LEAF_FIELDS[field]
    set_number(data, at, value, 4)


def branch_element_at(page_id: int, index: int) -> int:
    """Offset of a branch's element: pos u32, key size u32, child u64."""
    return page_id * SMALL_PAGE + HEADER_BYTES + 16 * index


def pages_of_type(data: bytes | bytearray, flags: int, page_size: int = SMALL_PAGE) -> list[int]:
    """Ids of the pages whose header says so."""
    found = []
    for page_id in range(len(data) // page_size):
        own_id, own_flags, _, _ = PAGE_HEADER.unpack_from(data, page_id * page_size)
        if own_flags == flags and own_id == page_id:
            found.append(page_id)
    return found


def bucket_root(data: bytes | bytearray, name: bytes) -> int:
    """Page id of a bucket's root; the root bucket is one leaf."""
    meta = meta_of(data)
    base = meta.root * meta.page_size
    _, _, count, _ = PAGE_HEADER.unpack_from(data, base)
    for index in range(count):
        at = base + HEADER_BYTES + 16 * index
        _, pos, key_size, _ = struct.unpack_from("<IIII", data, at)
        if data[at + pos : at + pos + key_size] == name:
            return int(struct.unpack_from("<Q", data, at + pos + key_size)[0])
    raise KeyError(name)


def add_pages(data: bytearray, count: int) -> int:
    """Add pages of zeros at the end; the first one's id. Nothing refers to them."""
    meta = meta_of(data)
    data += bytes(count * meta.page_size)
    change_metas(data, high_water=meta.high_water + count)
    return meta.high_water


def add_freelist(data: bytearray, ids: Sequence[int], *, many: bool = False) -> int:
    """Add a page that lists free pages, in the short form or in that for many; its id."""
    meta = meta_of(data)
    numbers = ([len(ids)] if many else []) + list(ids)
    size = HEADER_BYTES + 8 * len(numbers)
    run = -(-size // meta.page_size)
    page_id = add_pages(data, run)
    start = page_id * meta.page_size
    count = COUNT_MANY if many else len(ids)
    PAGE_HEADER.pack_into(data, start, page_id, FREELIST, count, run - 1)
    struct.pack_into(f"<{len(numbers)}Q", data, start + HEADER_BYTES, *numbers)
    change_metas(data, freelist=page_id)
    return page_id


def all_rows(file: DatabaseFile, bucket: bytes, start: bytes = b"") -> list[Row]:
    return [row for batch in file.rows(bucket, start) for row in batch]
