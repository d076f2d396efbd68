"""Reads the rows of a bbolt file that is in a `SealedFile`, where `BoltFile` cannot."""

from collections.abc import Iterator
from pathlib import Path

from kvorum.errors import CorruptionError
from kvorum.ops.keys.sealed import SealedFile
from kvorum.storage.bbolt.file import newest_meta
from kvorum.storage.bbolt.format import HEADER_BYTES, STAMPED_META_BYTES, unpack_meta
from kvorum.storage.bbolt.pages import BadPage, Pages, Row, bucket_of
from kvorum.storage.bbolt.tree import Owners, walk


def read_bucket(name: str, file: SealedFile, bucket: bytes) -> Iterator[list[Row]]:
    """Yield a bucket's rows in key order. Raises CorruptionError."""
    first = unpack_meta(file.read_at(HEADER_BYTES, STAMPED_META_BYTES))
    if isinstance(first, str):
        raise CorruptionError(name, None, f"meta page 0: {first}")
    second = unpack_meta(file.read_at(first.page_size + HEADER_BYTES, STAMPED_META_BYTES))
    meta = newest_meta(Path(name), [first, second])
    pages, owners = Pages(Path(name), file.read_at, meta), Owners(meta.high_water)
    try:
        buckets = dict(row for rows in walk(pages, meta.root, b"", owners, 1, None) for row in rows)
        if bucket in buckets:
            root, inline = bucket_of(meta.root, bucket, buckets[bucket])
            yield from walk(pages, root, b"", owners, 2, bucket) if root else [inline]
    except BadPage as bad:
        raise CorruptionError(name, bad.page_id * meta.page_size, str(bad)) from None
