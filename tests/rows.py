"""Reference forms of backend rows and hashes, which the product computes in other ways."""

from kvorum.mvcc.hashing import hash_buckets
from kvorum.storage.buckets import BUCKETS, META, revision_key


def tombstone_key(main, sub):
    return revision_key(main, sub) + b"t"


def hash_all(backend, ignored_meta):
    """Maintenance.Hash of an open backend, uncommitted rows included."""

    def chunks(bucket):
        for rows in backend.scan(bucket):
            yield [row for row in rows if bucket is not META or row[0] not in ignored_meta]

    return hash_buckets((bucket, chunks(bucket)) for bucket in BUCKETS)
