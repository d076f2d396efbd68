from itertools import chain
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum.mvcc import history
from kvorum.mvcc.keyvalue import key_of
from kvorum.mvcc.watch.index import WatchGroup
from kvorum.mvcc.watch.interfaces import WatchLimits
from kvorum.proto.rpc_pb2 import WatchCreateRequest
from tests.support.seeds import SEED
from tests.unit.mvcc.watch.hubs import TO_LAST_KEY, Member, member


def first_round(m: Member, *watches: dict[str, Any]) -> list[list[str]]:
    """Create the watches, and return what each gets in one round."""
    clients = [m.client() for _ in watches]
    for client, fields in zip(clients, watches, strict=True):
        client.create(**{"start_revision": 2} | fields)
        client.take()
    m.hub.sync_round()
    return [client.take_texts() for client in clients]


ALL = {"key": b"0", "end": TO_LAST_KEY}


def test_window_gives_each_group_its_events_in_order() -> None:
    with member() as m:
        m.txn([(b"b", b"1"), (b"a", b"1"), (b"c", b"1")])
        m.delete(b"a")
        m.put(b"b")
        cases = [
            (ALL, ["0: +b@2 +a@2 +c@2 -a@3 +b@4 at 4"]),
            (ALL | {"start_revision": 3}, ["0: -a@3 +b@4 at 4"]),
            ({"key": b"b", "end": b"c"}, ["0: +b@2 +b@4 at 4"]),
            ({"key": b"b", "prev_kv": True}, ["0: +b@2 +b@4<1 at 4"]),
            ({"key": b"a", "end": b"c", "filters": [WatchCreateRequest.NOPUT]}, ["0: -a@3 at 4"]),
            ({"key": b"d"}, []),
        ]
        watches, expected = zip(*cases, strict=True)
        assert first_round(m, *watches) == list(expected)


def test_window_ends_at_byte_limit() -> None:
    with member(WatchLimits(window_bytes_max=2_500)) as m:
        for _ in range(9):
            m.put(b"k", bytes(1_000))
        assert first_round(m, ALL) == [["0: +k@2 +k@3 +k@4 at 4"]]


def test_window_ends_at_revision_that_reaches_event_limit() -> None:
    with member() as m:
        for _ in range(20):
            m.txn([(b"%d" % number, b"") for number in range(128)])
        client = m.watch(**ALL, start_revision=2)
        m.catch_up()
        assert [len(one.events) for one in client.take()] == [0, 8 * 128, 8 * 128, 4 * 128]


@pytest.mark.pure
def test_window_decodes_only_rows_that_need_a_prev_kv(monkeypatch: pytest.MonkeyPatch) -> None:
    with member() as m:
        m.client().create(**ALL)  # synced
        for key in (b"a", b"b", b"c"):
            m.put(key)
        monkeypatch.setattr(history, "summary_of", decode := Mock(wraps=history.summary_of))
        got = first_round(m, {"key": b"a"}, {"key": b"b", "prev_kv": True})
        assert (got, decode.call_count) == ([["0: +a@2 at 4"], ["0: +b@3 at 4"]], 1)


def test_responses_are_split_only_between_revisions() -> None:
    with member(WatchLimits(response_bytes_max=1_500)) as m:
        m.put(b"a", bytes(600))
        m.txn([(key, bytes(600)) for key in (b"a", b"b", b"c")])
        for key in (b"a", b"b", b"c"):
            m.put(key, bytes(600))
        assert first_round(m, ALL) == [
            ["0: +a@2 at 2", "0: +a@3 +b@3 +c@3 at 3", "0: +a@4 +b@5 at 5", "0: +c@6 at 6"]
        ]


def test_revision_is_split_for_fragment_watchers() -> None:
    with member(WatchLimits(fragment_bytes_max=1_000)) as m:
        m.txn([(key, bytes(600)) for key in (b"a", b"b", b"c")])
        assert first_round(m, ALL | {"fragment": True}) == [
            ["0: fragment +a@2 at 2", "0: fragment +b@2 at 2", "0: +c@2 at 2"]
        ]


def test_members_of_a_group_share_the_encoded_responses() -> None:
    with member() as m:
        m.put(b"other")
        m.put(b"k")
        early, late = m.client(), m.client()
        early.create(b"k", start_revision=2)
        late.create(b"k", start_revision=3)
        m.catch_up()
        assert early.messages[1] is late.messages[1]


def test_compacted_prev_kv_is_omitted() -> None:
    """Checked on 3.5.1: read at the compaction revision it is still there, below it is not."""
    with member() as m:
        for value in (b"1", b"2", b"3"):
            m.put(b"k", value)
        m.compact(3)
        watch = {"key": b"k", "prev_kv": True, "start_revision": 3}
        assert first_round(m, watch) == [["0: +k@3 +k@4<2 at 4"]]


@pytest.mark.parametrize("loose_max", [0, 1000])
def test_rows_found_in_the_index_are_those_of_a_scan(loose_max: int) -> None:
    rng, keys = Random(SEED), [b"a", b"b", b"ba", b"bb", b"c"]
    with member() as m:
        store, store.index.loose_max = m.store, loose_max
        for _ in range(400):
            key, end = rng.choice(keys), rng.choice([b"", b"\0", b"d"])
            changes = [(rng.choice(keys), bytes(rng.choice([0, 9, 4_500]))), (key, b"c", "delete")]
            m.txn(rng.sample(changes, 2) if rng.random() < 0.2 else changes[:1])
            start = rng.randint(max(1, store.compact_revision + 1), store.revision)
            scanned = chain.from_iterable(store.rows_between(start, store.revision))
            wanted = [row for row in scanned if WatchGroup(key, end, 0).contains(key_of(row[1]))]
            chunks, visited = store.rows_of_range(key, end, start, 30, 30)
            assert visited <= 30
            if chunks is None:
                assert len(wanted) > 30 - len(keys)
            else:
                assert list(chain.from_iterable(chunks)) == wanted
            if rng.random() < 0.03:
                m.compact(start)
