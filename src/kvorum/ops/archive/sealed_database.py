"""Reads the rows of a bbolt file that is in a `SealedFile`, where `BoltFile` cannot.

The file has passed its SHA-256, and was test-restored when it was stored. So of the tree's
structure, only what could make the walk endless is checked.
"""

from collections.abc import Iterator
from pathlib import Path

from kvorum.errors import CorruptionError
from kvorum.ops.keys.sealed import SealedFile
from kvorum.storage.bbolt.file import newest_meta
from kvorum.storage.bbolt.format import (
    BRANCH,
    BUCKET_FLAG,
    ELEMENT_BYTES,
    HEADER_BYTES,
    LEAF,
    STAMPED_META_BYTES,
    Meta,
    read_header,
    unpack_meta,
)
from kvorum.storage.bbolt.pages import BadPage, Page, Row, branch_children, bucket_of, leaf_rows


def read_bucket(name: str, file: SealedFile, bucket: bytes) -> Iterator[list[Row]]:
    """Yield a bucket's rows in key order, leaf by leaf. Raises CorruptionError."""
    first = unpack_meta(file.read_at(HEADER_BYTES, STAMPED_META_BYTES))
    if isinstance(first, str):
        raise CorruptionError(name, None, f"meta page 0: {first}")
    second = unpack_meta(file.read_at(first.page_size + HEADER_BYTES, STAMPED_META_BYTES))
    meta = newest_meta(Path(name), [first, second])
    try:
        buckets = dict(row for rows in _walk(file, meta, meta.root, BUCKET_FLAG) for row in rows)
        if bucket in buckets:
            root, inline = bucket_of(meta.root, bucket, buckets[bucket])
            yield from _walk(file, meta, root, 0) if root else [inline]
    except BadPage as bad:
        raise CorruptionError(name, bad.page_id * meta.page_size, str(bad)) from None


def _walk(file: SealedFile, meta: Meta, root: int, element_flag: int) -> Iterator[list[Row]]:
    stack = [root]
    for _ in range(meta.high_water):
        page_id = stack.pop()
        kind, page = _read_page(file, meta.page_size, page_id)
        if kind == BRANCH:
            stack += reversed(branch_children(page_id, page)[1])
        else:
            yield leaf_rows(page_id, page, element_flag)
        if not stack:
            return
    raise BadPage(root, "multiple references")


def _read_page(file: SealedFile, page_size: int, page_id: int) -> tuple[int, Page]:
    offset = page_id * page_size
    if offset + page_size > file.size_bytes:
        raise BadPage(page_id, "out of bounds")
    data = file.read_at(offset, page_size)
    own_id, kind, count, overflow = read_header(data, 0)
    size = page_size * (overflow + 1)
    fits = HEADER_BYTES + ELEMENT_BYTES * count <= size <= file.size_bytes - offset
    if own_id != page_id or kind not in {BRANCH, LEAF} or not fits:
        raise BadPage(page_id, "invalid header")
    if overflow:
        data += file.read_at(offset + page_size, size - page_size)
    return kind, (data, 0, size, count, overflow + 1)
