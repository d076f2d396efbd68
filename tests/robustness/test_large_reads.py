"""Clients that list everything beside others that write: the leader stays, lists are whole."""

import json
import random
import urllib.request
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from kvorum.mvcc.long_reads import HELD_BYTES_MAX
from kvorum.proto.rpc_pb2 import CompactionRequest, PutRequest, RangeRequest, TxnRequest
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster
from tests.support.mvcc.stores import put_op
from tests.support.seeds import SEED
from tests.support.servers import start_server
from tests.support.waiting import wait_until

KEYS = 60_000
OPERATIONS = 5_000
LISTERS = 12
ROUNDS = 3
ENDS = (b"first", b"last")  # "key…" stands between them
DEADLINE_S = 120.0
EVERYTHING = RangeRequest(key=b"\0", range_end=b"\0")


def fill(calls: Calls) -> None:
    for first in range(0, KEYS, OPERATIONS):
        puts = [put_op(b"key%06d" % number, b"v" * 50) for number in range(first, first + 5000)]
        calls.txn_call(TxnRequest(success=puts), timeout=DEADLINE_S)


def write_both_ends(target: str, stop: Event) -> int:
    """Put one value to the first and the last key together, again and again."""
    count = 0
    with Calls(target) as calls:
        while not stop.is_set():
            count += 1
            puts = [put_op(key, b"%d" % count) for key in ENDS]
            calls.txn_call(TxnRequest(success=puts), timeout=DEADLINE_S)
    return count


def list_everything(target: str) -> None:
    with Calls(target) as calls:
        for _ in range(ROUNDS):
            found = calls.range_call(EVERYTHING, timeout=DEADLINE_S)
            assert len(found.kvs) == found.count == KEYS + len(ENDS)
            assert (found.kvs[0].key, found.kvs[-1].key) == ENDS
            assert found.kvs[0].value == found.kvs[-1].value, "of two revisions"


def held_bytes(cluster: Cluster, index: int) -> float:
    return cluster.members[index].metric("kvorum_long_reads_buffered_bytes")


@pytest.mark.extended
def test_full_range_reads_are_consistent_and_cause_no_election() -> None:
    with start_cluster(flags=[f"--max-txn-ops={OPERATIONS}"]) as cluster:
        leader = cluster.wait_leader()
        target = cluster.targets[leader]
        with Calls(target) as calls:
            fill(calls)
            calls.txn_call(TxnRequest(success=[put_op(key, b"0") for key in ENDS]))
        term = cluster.status(leader).raftTerm
        stop = Event()
        with ThreadPoolExecutor(LISTERS + 1) as pool:
            writer = pool.submit(write_both_ends, target, stop)
            listers = [pool.submit(list_everything, target) for _ in range(LISTERS)]
            try:
                for lister in listers:
                    lister.result()
            finally:
                stop.set()
            assert writer.result() > ROUNDS
        assert (cluster.wait_leader(), cluster.status(leader).raftTerm) == (leader, term)
        wait_until(lambda: held_bytes(cluster, leader) == 0, "answers are still held")
        _same_by_the_gateway(cluster.endpoints[leader])


def _same_by_the_gateway(url: str) -> None:
    request = urllib.request.Request(
        f"{url}/v3/kv/range", json.dumps({"key": "AA==", "range_end": "AA=="}).encode()
    )
    with urllib.request.urlopen(request, timeout=DEADLINE_S) as answer:
        found = json.load(answer)
    assert found["count"] == str(len(found["kvs"])) == str(KEYS + len(ENDS))
    assert b64decode(found["kvs"][-1]["key"]) == ENDS[-1]


def test_streamed_range_shows_one_revision_despite_writes_and_compactions() -> None:
    rng = random.Random(SEED)
    keys = [b"pods/%03d" % number for number in range(3 * HELD_BYTES_MAX // 2 >> 20)]
    with start_server() as server, Calls(server.target) as reader, Calls(server.target) as writer:
        history = []

        def put(key: bytes) -> int:
            value = rng.randbytes(rng.randrange(1_000_000, 1_100_000))
            history.append((writer.put(key, value).header.revision, key, value))
            return history[-1][0]

        for key in keys:
            put(key)
        listing = reader.range_call.future(EVERYTHING, timeout=DEADLINE_S)
        while not listing.done():
            writer.compact(put(rng.choice(keys[-10:])))
        found = listing.result()
        assert found.header.revision < history[-1][0], "no write overlapped the read"
        expected = {key: value for at, key, value in history if at <= found.header.revision}
        assert [kv.key for kv in found.kvs] == keys
        assert [kv.key for kv in found.kvs if kv.value != expected[kv.key]] == []
        compaction = CompactionRequest(revision=put(keys[0]), physical=True)
        writer.compact_call(compaction, timeout=DEADLINE_S)  # the read has released its revision


@pytest.mark.extended
def test_busy_connection_gets_every_page_and_every_put_acknowledged() -> None:
    with (
        start_server() as server,
        Calls(server.target) as calls,
    ):
        for number in range(7):
            calls.put(b"pods/%d" % number, b"v" * 1_000_000)
        read = calls.channel.unary_unary(
            "/etcdserverpb.KV/Range", RangeRequest.SerializeToString, len
        )
        pages, puts = [], []
        for number in range(60):
            page = RangeRequest(key=b"pods/", range_end=b"pods0", limit=500 + number)
            pages.append(read.future(page, timeout=DEADLINE_S))
            put = PutRequest(key=b"put%d" % number, value=b"v")
            puts.append(calls.put_call.future(put, timeout=DEADLINE_S))
        assert all(page.result() > 7_000_000 for page in pages)
        assert len({put.result().header.revision for put in puts}) == len(puts)
