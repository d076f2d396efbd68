"""Kvorum and stock members in one cluster, in every arrangement.

Each is led by each kind of member in turn; there is every kind of write, on every member; watches
run on every member all along; each member is stopped and started again. In the end all have the
same hash, and all watches have told the same.
"""

import json
import os
from contextlib import ExitStack

import pytest

from kvorum.proto.rpc_pb2 import CompactionRequest, HashKVRequest
from tests.support.calls import DEADLINE_S, Calls
from tests.support.clients import Watching, put_for_sure, use_every_kind_of_write
from tests.support.cluster import Cluster, is_kvorum, start_cluster
from tests.support.params import extended
from tests.support.waiting import wait_until

WRITES = 40

ARRANGEMENTS = [
    extended(("kvorum3.5", "kvorum3.5", "stock3.5.1")),
    ("kvorum3.4", "stock3.4", "stock3.4"),
    ("kvorum3.5", "stock3.4", "stock3.5"),
    ("kvorum", "kvorum", "stock3.6"),
]
MORE = [
    ("kvorum3.5", "stock3.5", "stock3.5"),
    ("kvorum3.4", "kvorum3.4", "stock3.4"),
    ("kvorum", "stock3.5.1", "kvorum3.5"),
    ("kvorum", "stock3.6", "stock3.6"),
]


def first_of_each_kind(cluster: Cluster) -> list[int]:
    kinds = list(map(is_kvorum, cluster.kinds))
    return [kinds.index(wanted) for wanted in (False, True)]


@pytest.mark.parametrize(
    "kinds",
    [*ARRANGEMENTS, *(pytest.param(kinds, marks=pytest.mark.soak) for kinds in MORE)],
    ids="+".join,
)
def test_mixed_cluster_keeps_equal_hashes_and_watch_events(kinds: tuple[str, ...]) -> None:
    with start_cluster(kinds) as cluster, ExitStack() as stack:
        watches = [stack.enter_context(Watching(target)) for target in cluster.targets]
        for leader in first_of_each_kind(cluster):
            cluster.move_leader(leader)
            write_on_every_member(cluster, b"led%d" % leader)
            cluster.wait_equal_hashes()
        for index in range(len(kinds)):
            cluster.stop(index)
            others = [at for at in range(len(kinds)) if at != index]
            with Calls(cluster.targets[others[0]]) as calls:
                revision = put_for_sure(calls, b"while-%d-is-away" % index, b"v")
            cluster.restart(index)
            watches[index].wait_revision(revision)
        with Calls(cluster.targets[0]) as calls:
            revision = put_for_sure(calls, b"last", b"v")
        for watch in watches:
            watch.wait_revision(revision)
            assert not watch.problems
        told = [watch.seen for watch in watches]
        assert told[0] == told[1] == told[2]
        compact_on_every_member(cluster)
        cluster.wait_equal_hashes()


def test_mixed_cluster_passes_compact_hash_check() -> None:
    """And `endpoint hashkv --rev` at a revision that was compacted is the same everywhere."""
    flags = ["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=1s"]
    with start_cluster(("kvorum", "stock3.6", "stock3.6"), flags=flags) as cluster:
        cluster.move_leader(1)
        compacted = []
        with Calls(cluster.targets[0]) as calls:
            for _ in range(3):
                use_every_kind_of_write(calls, b"k", WRITES)
                compacted.append(calls.revision() - 5)
                request = CompactionRequest(revision=compacted[-1], physical=True)
                calls.compact_call(request, timeout=DEADLINE_S)
        cluster.wait_log(1, f'"number-of-peers-checked":2,"revision":{compacted[-1]}')
        for revision in compacted:
            told = set()
            for target in cluster.targets:
                with Calls(target) as calls:
                    answer = calls.hash_kv_call(HashKVRequest(revision=revision))
                    told.add((answer.hash, answer.compact_revision, answer.hash_revision))
            assert len(told) == 1, told


def write_on_every_member(cluster: Cluster, prefix: bytes) -> None:
    for index, target in enumerate(cluster.targets):
        with Calls(target) as calls:
            use_every_kind_of_write(calls, b"%b/m%d" % (prefix, index), WRITES)


def compact_on_every_member(cluster: Cluster) -> None:
    for target in cluster.targets:
        with Calls(target) as calls:
            calls.compact(calls.revision() - 5)
            put_for_sure(calls, b"after", target.encode())


def test_member_serves_beside_a_stock_member_whose_name_is_not_utf8() -> None:
    """Stock publishes the bytes of its name, and stores U+FFFD for the invalid ones."""
    with start_cluster((), wait=False) as cluster:
        for kind, name in (("kvorum", b"K\xf6ln"), ("stock3.6", b"Z\xfcrich")):
            cluster.members[cluster.add_server(kind)].name = os.fsdecode(name)
        cluster.start()
        cluster.wait_healthy()

        def published_names() -> set[str]:
            listed = json.loads(cluster.members[0].request("/v3/cluster/member/list", "{}").text)
            return {one["name"] for one in listed["members"] if "clientURLs" in one}

        wait_until(lambda: published_names() == {"K\ufffdln", "Z\ufffdrich"})
