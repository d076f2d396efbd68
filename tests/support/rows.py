"""Reference forms of backend rows, reads and hashes, which the product computes in other ways."""

from types import SimpleNamespace

from kvorum.mvcc.hashing import hash_database
from kvorum.mvcc.requests import range_at
from kvorum.storage.buckets import BUCKETS


def revision_key(main, sub):
    return main.to_bytes(8, "big") + b"_" + sub.to_bytes(8, "big")


def apply_range(store, request, head=b""):
    """The encoded response to a range, read in one go however long that takes."""
    return range_at(store, request, store.revision, head)


def tombstone_key(main, sub):
    return revision_key(main, sub) + b"t"


def hash_all(backend, ignored_meta):
    """Maintenance.Hash of an open backend, uncommitted rows included."""

    buckets = {bucket.name: bucket for bucket in BUCKETS}
    database = SimpleNamespace(rows=lambda name: backend.scan(buckets[name]))
    return [*hash_database(database, ignored_meta)][-1]
