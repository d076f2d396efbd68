"""Reference forms of backend rows, reads and hashes, which the product computes in other ways."""

import google_crc32c

from kvorum.mvcc.requests import range_at
from kvorum.storage.buckets import BUCKETS, META


def revision_key(main, sub):
    return main.to_bytes(8, "big") + b"_" + sub.to_bytes(8, "big")


def apply_range(store, request, head=b""):
    """The encoded response to a range, read in one go however long that takes."""
    return range_at(store, request, store.revision, head)


def tombstone_key(main, sub):
    return revision_key(main, sub) + b"t"


def hash_all(backend, ignored_meta):
    """Maintenance.Hash of an open backend, uncommitted rows included."""
    parts = []
    for bucket in BUCKETS:
        parts.append(bucket.name)
        for key, value in backend.range(bucket, b"", None):
            if bucket is not META or key not in ignored_meta:
                parts += key, value
    return google_crc32c.value(b"".join(parts))
