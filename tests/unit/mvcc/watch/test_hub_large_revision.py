"""Catching up over a revision that is read in chunks."""

from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum.mvcc.watch import history
from kvorum.mvcc.watch.hub import WATCHER_WORK
from kvorum.mvcc.watch.interfaces import WatchLimits
from kvorum.mvcc.watch.lanes import ROUNDS_PER_NEAR_ROUND
from kvorum.mvcc.write import LARGE_CHANGES
from kvorum.proto.rpc_pb2 import WatchCreateRequest
from kvorum.storage.buckets import KEY
from tests.unit.mvcc.watch.hubs import Client, Member, member

CHUNK, KEYS, LARGE = 10, 95, 3


@pytest.fixture
def m() -> Iterator[Member]:
    limits = WatchLimits(fragment_bytes_max=500, response_bytes_max=500, rows_per_round_max=CHUNK)
    with member(limits) as started:
        started.put(b"k07", b"old")
        yield started


def write_large(m: Member) -> None:
    m.txn([(b"k%02d" % number, b"v") for number in range(KEYS)])


def half_way(m: Member) -> Client:
    write_large(m)
    client = m.watch(b"k", b"l", start_revision=LARGE)
    for _ in range(5):
        assert m.hub.sync_round()
    assert client.take_texts() == ["0: created at 3"]
    return client


@pytest.mark.parametrize(
    "fields", [{}, {"prev_kv": True}, {"fragment": True}, {"filters": [WatchCreateRequest.NOPUT]}]
)
@pytest.mark.parametrize("keys", [(b"k", b"l"), (b"k07", b""), (b"k50", b"\0"), (b"x", b"")])
def test_large_revision_arrives_as_it_does_live(
    m: Member, keys: tuple[bytes, bytes], fields: dict[str, Any]
) -> None:
    live = m.watch(*keys, **fields)
    write_large(m)
    late = [m.client(), m.client()]
    for client in late:
        client.create(*keys, start_revision=LARGE, **fields)
    m.catch_up()
    m.delete(b"k", b"l")
    for client in late:
        assert client.messages[1:] == live.messages[1:]


@pytest.mark.pure
def test_large_revision_takes_a_round_for_each_chunk(
    m: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_large(m)
    m.put(b"k07")
    read = Mock(wraps=history.key_of)
    monkeypatch.setattr(history, "key_of", read)
    client = m.watch(b"k", b"l", start_revision=2)
    is_busy = True
    while is_busy:
        read.reset_mock()
        is_busy = m.hub.sync_round()
        assert read.call_count <= CHUNK + 1
    assert [len(response.events) for response in client.take()] == [0, 1, KEYS, 1]


def test_write_between_chunks_follows_the_revision(m: Member) -> None:
    client = half_way(m)
    m.put(b"k")
    m.catch_up()
    assert [(len(one.events), one.header.revision) for one in client.take()] == [(KEYS, 3), (1, 4)]


def test_cancel_between_chunks_sends_no_events(m: Member) -> None:
    client = half_way(m)
    client.cancel(0)
    assert m.catch_up() == 1
    assert client.take_texts() == ["0: canceled at 3"]


def test_compaction_between_chunks_cancels_the_watcher(m: Member) -> None:
    client = half_way(m)
    m.compact(m.delete(b"k", b"l"))
    m.catch_up()
    assert client.take_texts() == ["0: canceled compacted 4 at 0"]


def test_full_sink_between_chunks_delays_the_revision(m: Member) -> None:
    client = half_way(m)
    client.capacity = 1
    client.create(b"x")
    m.catch_up()
    assert client.take_texts() == ["1: created at 3"]
    client.drain()
    m.catch_up()
    assert [len(response.events) for response in client.take()] == [KEYS]


VALUE = bytes(10 * 1024)
SMALL_STEPS = WatchLimits(
    window_bytes_max=30 * 1024, work_per_round_max=30, fragment_bytes_max=200_000
)


@pytest.mark.pure
@pytest.mark.parametrize("fragment", [False, True])
@pytest.mark.parametrize("keys_per_revision", [1, 4, 60])
@pytest.mark.parametrize("deletes", [False, True])
def test_rounds_read_and_copy_bounded_bytes(
    deletes: bool, keys_per_revision: int, fragment: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys, fields = [b"k%02d" % number for number in range(60)], {"fragment": fragment}
    with member(SMALL_STEPS) as m:
        start = m.txn([(key, VALUE) for key in keys]) + 1
        live, late = m.client(), m.client()
        live.create(b"k", b"l", prev_kv=deletes, **fields)
        for at in range(0, len(keys), keys_per_revision):
            changed = keys[at : at + keys_per_revision]
            m.txn([(key, None, "delete") if deletes else (key, VALUE) for key in changed])
        reads = Mock(wraps=m.store.kv_at if deletes else history.key_of)
        monkeypatch.setattr(*((m.store, "kv_at") if deletes else (history, "key_of")), reads)
        late.create(b"k", b"l", start_revision=start, prev_kv=deletes, **fields)
        is_busy = True
        while is_busy:
            reads.reset_mock()
            is_busy = m.hub.sync_round()
            assert reads.call_count <= 8
    assert max(late.part_sizes, default=0) < 4 * len(VALUE)
    assert late.part_sizes or keys_per_revision < 60
    got, wanted = ([e for one in client.take() for e in one.events] for client in (late, live))
    assert got == wanted


def test_round_serves_watchers_up_to_its_work_limit() -> None:
    with member(WatchLimits(work_per_round_max=4 * WATCHER_WORK)) as m:
        m.put(b"k")
        client = m.client()
        for _ in range(10):
            client.create(b"k", start_revision=2)
        client.take()
        served = []
        while m.hub.statistics().unsynced:
            m.hub.sync_round()
            served.append([one.watch_id for one in client.take()])
            m.put(b"other")  # no round finds the revision that the last has left
    assert served == [[0, 1], [2, 3], [4, 5], [6, 7], [8, 9]]


def test_large_revision_does_not_delay_a_nearly_synced_watcher(m: Member) -> None:
    client, near = half_way(m), m.client()
    near.create(b"x", start_revision=m.put(b"x"))
    for _ in range(ROUNDS_PER_NEAR_ROUND):
        m.hub.sync_round()
    assert (client.take(), near.take_texts()[1:]) == ([], ["0: +x@4 at 4"])


def test_large_write_leaves_a_watcher_no_rows_to_sort(m: Member) -> None:
    m.txn([(b"k%d" % number, b"") for number in range(LARGE_CHANGES)])
    batch = m.store.backend._pending
    assert len(batch._sorted_keys[KEY.index]) == len(batch.rows[KEY.index]) >= LARGE_CHANGES
