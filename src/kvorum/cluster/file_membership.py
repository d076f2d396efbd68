"""The membership in a database file that is opened for reading."""

from collections.abc import Iterator

from kvorum.cluster import v2store
from kvorum.cluster.store import MembershipReader
from kvorum.storage.buckets import Bucket
from kvorum.storage.files import DatabaseFile, Row


class _Buckets:
    """Adapts a database file to `MembershipReader`."""

    def __init__(self, source: DatabaseFile) -> None:
        self._source = source

    def get(self, bucket: Bucket, key: bytes, /) -> bytes | None:
        return self._source.get(bucket.name, key)

    def range(self, bucket: Bucket, start: bytes, end: bytes, /) -> Iterator[Row]:
        for rows in self._source.rows(bucket.name, start):
            yield from (row for row in rows if row[0] < end)  # a row is (key, value)


def read_membership(source: DatabaseFile) -> MembershipReader:
    return MembershipReader(_Buckets(source))


def encode_membership(source: DatabaseFile) -> bytes:
    """Return the membership as the data of a Raft snapshot."""
    store = read_membership(source)
    return v2store.encode(store.members(), store.removed_ids(), store.version())
