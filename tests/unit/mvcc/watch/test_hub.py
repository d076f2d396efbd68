from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.mvcc.watch.interfaces import WatchLimits
from kvorum.mvcc.watch.response import id_field
from kvorum.proto.rpc_pb2 import WatchCreateRequest, WatchRequest
from tests.unit.mvcc.watch.hubs import TO_LAST_KEY, Client, Member, header_of, member

NOPUT, NODELETE = WatchCreateRequest.NOPUT, WatchCreateRequest.NODELETE
COMPACTED = "etcdserver: mvcc: required revision has been compacted"


def synced(m: Member, key: bytes = b"k", end: bytes = b"", **fields: object) -> Client:
    """A client with one watcher whose creation has been read."""
    client = m.watch(key, end, **fields)
    assert client.take_texts() == [f"0: created at {m.store.revision}"]
    return client


@pytest.fixture
def m() -> Iterator[Member]:
    with member() as m:
        yield m


# --- creating and cancelling


def test_generated_ids_skip_client_chosen_ids(m: Member) -> None:
    """Checked on 3.5.1, the order of these requests included."""
    client = m.client()
    for watch_id in (0, 0, 5, -7, 2, 0, 0):
        client.create(b"k", watch_id=watch_id)
    client.cancel(0)
    client.create(b"k")
    assert [r.watch_id for r in client.take()] == [0, 1, 5, -7, 2, 3, 4, 0, 6]


def test_duplicate_watch_id_is_rejected(m: Member) -> None:
    client = m.client()
    client.create(b"k", watch_id=5)
    client.create(b"k", watch_id=5)
    assert client.take_texts() == [
        "5: created at 1",
        "-1: created canceled (mvcc: duplicate watch ID provided on the WatchStream) at 1",
    ]
    m.put(b"k")
    assert client.take_texts() == ["5: +k@2 at 2"]


@pytest.mark.parametrize("end", [b"a", b"z"])
def test_empty_range_is_rejected(m: Member, end: bytes) -> None:
    client = m.watch(b"z", end)
    assert client.take_texts() == ["-1: created canceled (mvcc: watcher range is empty) at 1"]
    assert m.hub.statistics().watchers == 0


def test_empty_key_means_first_key(m: Member) -> None:
    client = m.client()
    client.create(b"")
    client.create(b"", TO_LAST_KEY)
    client.create(b"", b"b")
    client.take()
    m.put(b"\0")
    assert sorted(r.watch_id for r in client.take()) == [0, 1, 2]
    m.put(b"a")
    assert sorted(r.watch_id for r in client.take()) == [1, 2]


def test_watchers_per_stream_are_bounded() -> None:
    with member(WatchLimits(watchers_per_stream_max=2)) as m:
        client = m.client()
        for _ in range(3):
            client.create(b"k")
        assert client.take_texts()[2] == (
            "-1: created canceled (etcdserver: too many requests) at 1"
        )
        client.cancel(0)
        client.create(b"k")
        assert client.take_texts() == ["0: canceled at 1", "2: created at 1"]


def test_watch_with_too_many_filters_is_rejected(m: Member) -> None:
    client = m.client()
    client.create(b"k", filters=[0] * 1_001)
    client.create(b"k", filters=[0] * 1_000)
    assert client.take_texts() == [
        "-1: created canceled (mvcc: watcher has too many filters) at 1",
        "0: created at 1",
    ]


def test_cancelled_watcher_gets_nothing_more(m: Member) -> None:
    client = synced(m)
    client.cancel(0)
    client.cancel(0)  # unknown by now: silence, as in stock
    client.cancel(99)
    assert client.take_texts() == ["0: canceled at 1"]
    m.put(b"k")
    assert client.take() == []
    assert m.hub.statistics().groups == 0


def test_unknown_request_type_is_ignored(m: Member) -> None:
    client = m.client()
    client.stream.handle(WatchRequest())
    client.create(b"k")
    assert client.take_texts() == ["0: created at 1"]


def test_closed_stream_leaves_nothing_behind(m: Member) -> None:
    m.put(b"k")
    client = m.client(capacity=3)
    client.create(b"k", progress_notify=True)
    client.create(b"a", b"z", start_revision=2)
    client.create(b"a", TO_LAST_KEY, start_revision=100)
    m.put(b"k")
    client.request_progress()
    m.hub.progress_round()
    client.stream.close()
    client.stream.close()
    client.create(b"k")
    client.request_progress()
    client.drain()
    statistics = m.hub.statistics()
    assert (statistics.streams, statistics.watchers, statistics.groups) == (0, 0, 0)
    assert (statistics.unsynced, statistics.stalled) == (0, 0)
    client.take()
    m.put(b"k")
    m.catch_up()
    assert client.take() == []


# --- events as they happen


def test_deletion_has_key_and_revision_alone(m: Member) -> None:
    client = synced(m)
    m.put(b"k")
    m.delete(b"k")
    put, deletion = (response.events[0].kv for response in client.take())
    assert (put.create_revision, put.mod_revision, put.version, put.value) == (2, 2, 1, b"v")
    assert (deletion.key, deletion.mod_revision) == (b"k", 3)
    assert (deletion.create_revision, deletion.version, deletion.value) == (0, 0, b"")


def test_txn_is_one_response_with_ordered_events(m: Member) -> None:
    m.put(b"x")
    client = synced(m, b"a", TO_LAST_KEY)
    client.create(b"b")
    client.take()
    m.txn([(b"b", b"1"), (b"x", None, "delete"), (b"a", b"1")])
    assert sorted(client.take_texts()) == ["0: +b@3 -x@3 +a@3 at 3", "1: +b@3 at 3"]


def test_filters_drop_events_and_unknown_filters_are_ignored(m: Member) -> None:
    client = m.client()
    for filters in ([NOPUT], [NODELETE], [NOPUT, NODELETE], [9]):
        client.create(b"k", filters=filters)
    client.take()
    m.put(b"k")
    assert sorted(client.take_texts()) == ["1: +k@2 at 2", "3: +k@2 at 2"]
    m.delete(b"k")
    assert sorted(client.take_texts()) == ["0: -k@3 at 3", "3: -k@3 at 3"]


def test_prev_kv_is_sent_on_request(m: Member) -> None:
    """Checked on 3.5.1, down to the put that follows a deletion in its own transaction."""
    client = synced(m, b"a", TO_LAST_KEY, prev_kv=True)
    m.put(b"q", b"old")
    m.txn([(b"q", b"new"), (b"b", b"", "delete")])
    m.put(b"q", b"old2")
    m.txn([(b"b", b"", "delete"), (b"q", b"new2")])
    assert client.take_texts() == [
        "0: +q@2 at 2",
        "0: +q@3<old -q@3<old at 3",
        "0: +q@4 at 4",
        "0: -q@5<old2 +q@5 at 5",
    ]


def test_event_is_encoded_once_for_all_watchers(m: Member) -> None:
    clients = [synced(m) for _ in range(3)]
    m.put(b"k")
    first, *others = (client.messages[-1] for client in clients)
    assert all(message is first for message in others)


def test_large_revision_is_fragmented_on_request() -> None:
    with member(WatchLimits(fragment_bytes_max=1_000)) as m:
        whole, parts = synced(m, b"a", b"z"), synced(m, b"a", b"z", fragment=True)
        m.txn([(key, bytes(600)) for key in (b"a", b"b", b"c")])
        assert whole.take_texts() == ["0: +a@2 +b@2 +c@2 at 2"]
        assert parts.take_texts() == [
            "0: fragment +a@2 at 2",
            "0: fragment +b@2 at 2",
            "0: +c@2 at 2",
        ]


@given(size=st.integers(440, 480), watch_id=st.sampled_from([1, 1_000, -7]))
def test_revision_near_size_limit_is_fragmented_only_if_needed(size: int, watch_id: int) -> None:
    with member(WatchLimits(fragment_bytes_max=1_000)) as m:
        client = m.watch(b"a", b"z", fragment=True, watch_id=watch_id)
        m.txn([(key, bytes(size)) for key in (b"a", b"b")])
        lengths = [len(message) for message in client.messages[1:]]
        assert all(length < 1_000 for length in lengths)
        shared = len(header_of(2)) + len(id_field(watch_id)) + 2  # 2: the mark of a fragment
        assert len(lengths) == 1 or sum(lengths) - shared >= 1_000


# --- catching up from history


def test_past_start_revision_is_read_from_history(m: Member) -> None:
    for key in (b"a", b"b", b"a"):
        m.put(key)
    client = m.watch(b"a", start_revision=1)
    assert m.wakes == 1
    assert client.take_texts() == ["0: created at 4"]
    m.put(b"a")  # not sent before what is older
    assert client.take() == []
    m.catch_up()
    assert client.take_texts() == ["0: +a@2 +a@4 +a@5 at 5"]
    m.put(b"a")
    assert client.take_texts() == ["0: +a@6 at 6"]


def test_start_below_compaction_revision_is_cancelled(m: Member) -> None:
    """Checked on 3.5.1: header revision 0, no reason, and the id stays taken until a cancel."""
    for _ in range(4):
        m.put(b"k")
    m.compact(3)
    client = m.watch(b"k", start_revision=2, watch_id=77)
    assert client.take_texts() == ["77: created at 5", "77: canceled compacted 3 at 0"]
    client.create(b"k", watch_id=77)
    assert "duplicate watch ID" in client.take_texts()[0]
    m.put(b"k")
    m.catch_up()
    assert client.take() == []
    client.cancel(77)
    client.create(b"k", watch_id=77)
    assert client.take_texts() == ["77: canceled at 6", "77: created at 6"]


def test_negative_start_is_rejected_in_36(m: Member) -> None:
    client = m.watch(b"k", start_revision=-1)
    assert client.take_texts() == [f"-1: created canceled ({COMPACTED}) at 1"]


def test_negative_start_is_compacted_in_35() -> None:
    with member(refuses_negative_start=False) as m:
        m.put(b"k")
        client = m.client()
        client.create(b"k", start_revision=-1)
        client.create(b"k", start_revision=-5)
        m.catch_up()
        assert client.take_texts() == [
            "0: created at 2",
            "1: created at 2",
            "1: canceled compacted -1 at 0",
            "0: +k@2 at 2",
        ]


def test_round_is_bounded_and_nobody_starves() -> None:
    """One watcher has far to go; one that comes later and has little to do is not kept waiting."""
    with member(WatchLimits(rows_per_round_max=10)) as m:
        for _ in range(100):
            m.put(b"k")
        far, near = m.client(), m.client()
        far.create(b"k", start_revision=2)
        near.create(b"k", start_revision=95)
        near.take()
        assert m.hub.sync_round()
        assert len(far.take()[-1].events) == 10
        assert m.hub.sync_round()
        assert near.take_texts()[0].startswith("0: +k@95")
        assert far.take() == []
        assert m.catch_up() == 9
        assert [e.kv.mod_revision for r in far.take() for e in r.events] == list(range(12, 102))


def test_sync_round_serves_equally_lagging_watchers_together(m: Member) -> None:
    for _ in range(50):
        m.put(b"k")
    clients = [m.client() for _ in range(100)]
    for client in clients:
        client.create(b"k", start_revision=2)
    assert m.hub.sync_round() is False
    assert len({id(client.messages[-1]) for client in clients}) == 1
    assert all(len(client.take()[-1].events) == 50 for client in clients)


def test_cancelled_unsynced_watcher_is_removed(m: Member) -> None:
    m.put(b"k")
    client = m.watch(b"k", start_revision=2)
    client.cancel(0)
    client.take()
    assert m.hub.sync_round() is False
    assert client.take() == []
    assert m.hub.statistics().unsynced == 0


# --- slow clients


def test_full_sink_is_sent_no_events_until_it_has_room(m: Member) -> None:
    client = synced(m)
    client.capacity = 1
    m.put(b"k")
    m.put(b"k")
    m.put(b"k")
    assert client.take_texts() == ["0: +k@2 at 2"]
    m.catch_up()
    assert client.take() == []
    assert m.hub.statistics().stalled == 1
    client.drain()
    m.catch_up()
    assert client.take_texts() == ["0: +k@3 +k@4 at 4"]
    m.put(b"k")
    assert client.take_texts() == ["0: +k@5 at 5"]
    assert m.hub.statistics().stalled == 0


def test_full_sink_blocks_only_its_stream(m: Member) -> None:
    slow, quick = synced(m), synced(m)
    slow.capacity = 1
    for _ in range(3):
        m.put(b"k")
    assert len(slow.take()) == 1
    assert len(quick.take()) == 3


def test_full_sink_resumes_history_where_it_stopped() -> None:
    with member(WatchLimits(response_bytes_max=1)) as m:
        for _ in range(6):
            m.put(b"k")
        client = m.watch(b"k", start_revision=2)
        client.take()
        for first in (2, 4, 6):
            client.drain(capacity=2)
            m.catch_up()
            assert client.take_texts() == [f"0: +k@{one} at {one}" for one in (first, first + 1)]
        client.drain()
        m.catch_up()
        m.put(b"k")
        assert client.take_texts() == ["0: +k@8 at 8"]


def test_compacted_slow_watcher_is_cancelled(m: Member) -> None:
    client = synced(m)
    client.capacity = 1
    for _ in range(5):
        m.put(b"k")
    m.compact(4)  # one more than the first revision it has not been sent
    client.drain()
    m.catch_up()
    assert client.take_texts() == ["0: +k@2 at 2", "0: canceled compacted 4 at 0"]
    m.put(b"k")
    m.catch_up()
    assert client.take() == []


def test_slow_watcher_cost_is_independent_of_lag(m: Member) -> None:
    client = synced(m)
    client.capacity = 1
    for _ in range(200):
        m.put(b"k", bytes(1_000))
    assert len(client.messages) == 2
    watcher = client.stream.watchers[0]
    assert watcher.min_revision == 3
    assert list(client.stream.stalled) == [watcher]


def test_revisions_of_a_replaced_store_are_read_from_history(m: Member) -> None:
    """As when a member gets a snapshot from its leader: revisions come with no notification."""
    with member() as leader:
        client = synced(m, start_revision=0)
        later = m.watch(b"k", start_revision=9)
        m.put(b"k")
        for _ in range(4):
            leader.put(b"k")
        m.hub.resync(leader.store)
        leader.store.on_events = m.hub.notify
        m.catch_up()
        assert client.take_texts() == ["0: +k@2 at 2", "0: +k@3 +k@4 +k@5 at 5"]
        leader.put(b"k")
        assert client.take_texts() == ["0: +k@6 at 6"]
        assert later.take_texts() == ["0: created at 1"]


def test_snapshot_one_revision_ahead_delivers_its_event(m: Member) -> None:
    with member() as leader:
        client = synced(m, start_revision=0)
        leader.put(b"k")
        m.hub.resync(leader.store)
        m.catch_up()
        assert client.take_texts() == ["0: +k@2 at 2"]


# --- progress


def test_progress_is_answered_when_everything_has_been_sent(m: Member) -> None:
    m.put(b"k")
    client = m.client()
    client.create(b"k")
    client.create(b"k", start_revision=2)
    client.take()
    client.request_progress()
    client.request_progress()
    assert client.take() == []
    m.catch_up()
    assert client.take_texts() == ["1: +k@2 at 2", "-1: at 2"]
    client.request_progress()
    assert client.take_texts() == ["-1: at 2"]


def test_progress_waits_for_a_full_sink(m: Member) -> None:
    client = synced(m)
    client.capacity = 1
    m.put(b"k")
    client.request_progress()
    m.put(b"k")
    m.catch_up()
    assert client.take_texts() == ["0: +k@2 at 2"]
    client.drain()
    m.catch_up()
    assert client.take_texts() == ["0: +k@3 at 3", "-1: at 3"]


def test_progress_is_withheld_before_future_start(m: Member) -> None:
    client = synced(m, start_revision=3)
    client.request_progress()
    assert client.take() == []
    m.put(b"x")
    assert m.wakes == 1
    m.catch_up()
    assert client.take_texts() == ["-1: at 2"]


def test_progress_waits_no_longer_for_a_watcher_that_was_cancelled(m: Member) -> None:
    client = synced(m, start_revision=9)
    client.request_progress()
    client.cancel(0)
    assert m.wakes == 1
    m.catch_up()
    assert client.take_texts() == ["0: canceled at 1", "-1: at 1"]


def test_closed_stream_gets_no_progress(m: Member) -> None:
    m.put(b"k")
    client = m.watch(b"k", start_revision=2, progress_notify=True)
    client.request_progress()
    m.hub.progress_round()
    client.stream.close()
    client.take()
    m.catch_up()
    assert client.take() == []


def test_progress_without_watchers_returns_revision(m: Member) -> None:
    client = m.client()
    client.request_progress()
    assert client.take_texts() == ["-1: at 1"]


def test_idle_watchers_get_periodic_progress(m: Member) -> None:
    client = m.client()
    client.create(b"busy", progress_notify=True)
    client.create(b"quiet", progress_notify=True)
    client.create(b"silent")
    client.take()
    m.hub.progress_round()
    m.catch_up()
    assert sorted(client.take_texts()) == ["0: at 1", "1: at 1"]
    m.put(b"busy")
    client.take()
    m.hub.progress_round()
    m.catch_up()
    assert client.take_texts() == ["1: at 2"]
    m.hub.progress_round()
    m.catch_up()
    assert sorted(client.take_texts()) == ["0: at 2", "1: at 2"]


def test_history_events_suppress_periodic_progress(m: Member) -> None:
    m.put(b"k")
    client = m.watch(b"k", start_revision=2, progress_notify=True)
    m.catch_up()
    m.hub.progress_round()
    m.catch_up()
    assert client.take_texts() == ["0: created at 2", "0: +k@2 at 2"]
    m.hub.progress_round()
    m.catch_up()
    assert client.take_texts() == ["0: at 2"]


def test_periodic_progress_skips_unsynced_blocked_and_future_watchers(m: Member) -> None:
    full, future = (
        synced(m, progress_notify=True),
        synced(m, start_revision=9, progress_notify=True),
    )
    full.capacity = 1
    m.put(b"k")
    m.put(b"k")
    full.take()
    behind = m.watch(b"k", start_revision=2, progress_notify=True)
    behind.take()
    for _ in range(2):
        m.hub.progress_round()
        m.catch_up()
    assert full.take() == []
    assert future.take() == []
    assert behind.take_texts() == ["0: +k@2 +k@3 at 3", "0: at 3"]


def test_periodic_progress_is_sent_in_bounded_batches() -> None:
    with member(WatchLimits(progress_per_round_max=4)) as m:
        client = m.client()
        for _ in range(10):
            client.create(b"k", progress_notify=True)
        client.take()
        m.hub.progress_round()
        assert m.wakes == 1
        counts = []
        while m.hub.sync_round():
            counts.append(len(client.take()))
        assert [*counts, len(client.take())] == [4, 4, 2]


def test_statistics_count_streams_and_watchers(m: Member) -> None:
    m.put(b"k")
    client = m.client()
    client.create(b"k")
    client.create(b"k")
    client.create(b"k", start_revision=2)
    m.put(b"k")
    statistics = m.hub.statistics()
    assert (statistics.streams, statistics.watchers, statistics.groups) == (1, 3, 1)
    assert (statistics.unsynced, statistics.stalled) == (1, 0)
    assert statistics.events_total == 2
    m.catch_up()
    assert m.hub.statistics().events_total == 4


# --- restarts and counts


@pytest.mark.parametrize("restarts", ["never", "before", "during", "after"])
def test_watch_from_the_compact_revision_gets_all_its_deletes(m: Member, restarts: str) -> None:
    for key in (b"a", b"b", b"c"):
        m.put(key)
    revision = m.delete(b"a", b"z")
    if restarts == "before":
        m.store.reload(m.store.backend)
    m.store.compact(revision)
    m.store.step_compaction(1)
    if restarts == "during":
        m.store.reload(m.store.backend)
    while m.store.step_compaction():
        pass
    if restarts == "after":
        m.store.reload(m.store.backend)
    client = synced(m, b"a", b"z", start_revision=revision)
    m.catch_up()
    assert client.take_texts() == ["0: -a@5 -b@5 -c@5 at 5"]


def test_statistics_after_compaction_cancel_and_close_count_a_watcher_once(m: Member) -> None:
    for _ in range(3):
        m.put(b"k")
    other, client = synced(m), synced(m, start_revision=2)
    m.compact(4)
    m.catch_up()
    client.cancel(0)
    client.cancel(0)
    assert not client.stream.unsynced | client.stream.stalled
    client.stream.close()
    statistics = m.hub.statistics()
    assert (statistics.watchers, statistics.unsynced, statistics.stalled) == (1, 0, 0)
    m.put(b"k")
    assert other.take_texts() == ["0: +k@5 at 5"]
