import pytest

from kvorum.errors import CompactedError, CorruptionError
from kvorum.mvcc.store import Store
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.storage.buckets import KEY
from tests.support.mvcc.stores import Client, put_op
from tests.support.rows import revision_key


def test_txn_changes_share_revision_with_increasing_subs(client: Client) -> None:
    txn = client.store.begin()
    assert txn.revision == 1
    assert txn.put(b"a", b"1") == 2
    assert txn.revision == 2
    assert client.store.revision == 1
    txn.put(b"b", b"2")
    assert txn.delete_range(b"a", None) == 1
    txn.end()
    assert client.store.revision == 2
    assert [row for row, _ in client.rows()] == [
        revision_key(2, 0),
        revision_key(2, 1),
        revision_key(2, 2) + b"t",
    ]


def test_watchers_are_notified_once_per_revision(client: Client) -> None:
    client.txn(put_op(b"a", b"1"), put_op(b"b", b"2"))
    client.delete(b"a", b"z")
    revisions = [
        (revision, [(event.is_delete, event.key, event.mod_revision) for event in events])
        for revision, events in client.events
    ]
    assert revisions == [
        (2, [(False, b"a", 2), (False, b"b", 2)]),
        (3, [(True, b"a", 3), (True, b"b", 3)]),
    ]
    _, (put, _) = client.events[0]
    assert KeyValue.FromString(put.kv) == client.get(b"a", 2)
    assert (put.create_revision, put.version) == (2, 1)
    _, (deletion, _) = client.events[1]
    assert KeyValue.FromString(deletion.kv) == KeyValue(key=b"a", mod_revision=3)


def test_unwatched_store_builds_no_events(client: Client) -> None:
    store = Store(client.backend, client.book)
    txn = store.begin()
    txn.put(b"a", b"1")
    txn.end()
    assert store.revision == 2


def test_write_txn_is_exclusive(client: Client) -> None:
    txn = client.store.begin()
    with pytest.raises(AssertionError):
        client.store.begin()
    txn.end()
    client.store.begin().end()


def test_missing_lease_is_not_detached(client: Client) -> None:
    client.put(b"a", lease=7)
    del client.book.keys[7]
    client.delete(b"a")
    assert client.store.leases == {}


def test_kv_at_returns_historical_value(client: Client) -> None:
    client.put(b"a", b"1")
    client.put(b"a", b"2")
    client.delete(b"a")
    held = [client.store.kv_at(b"a", revision) for revision in range(1, 6)]
    values = [None if kv is None else KeyValue.FromString(kv).value for kv in held]
    assert values == [None, b"1", b"2", None, None]
    client.compact(3)
    with pytest.raises(CompactedError):
        client.store.kv_at(b"a", 2)
    assert client.store.kv_at(b"a", 3) is not None


def test_missing_row_is_corruption(client: Client) -> None:
    client.put(b"a")
    client.put(b"b")
    client.backend.delete(KEY, revision_key(2, 0))
    with pytest.raises(CorruptionError, match="is missing"):
        client.range(b"a")
    with pytest.raises(CorruptionError, match="is missing"):
        client.range(b"a", b"z")


def test_counters_track_operations(client: Client) -> None:
    client.put(b"abc", b"12345")
    client.range(b"abc")
    client.delete(b"abc")
    client.txn()
    client.compact(3)
    counters = client.store.counters
    assert (counters.puts, counters.put_bytes, counters.deletes) == (1, 8, 1)
    assert (counters.ranges, counters.txns, counters.rows_compacted) == (1, 0, 1)
