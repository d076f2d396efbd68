"""To delete everything holds the event loops of all members at once, and changes nothing else.

The cluster keeps its leader, and clients that put meanwhile get what is so for an answer.
"""

import re
import threading
import urllib.request
from collections.abc import Sequence

import grpc
import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.support.calls import Calls
from tests.support.cluster import Cluster, is_kvorum, start_cluster

KEYS = 300_000
KEYS_AT_ONCE = 5_000
PATIENCE_S = 120.0


def flags_of(_: int, kind: str) -> Sequence[str]:
    # To tell in the log of requests of 5,000 operations takes longer than to apply them.
    name = "warning-apply-duration" if is_kvorum(kind) else "experimental-warning-apply-duration"
    return [f"--max-txn-ops={KEYS_AT_ONCE}", f"--{name}=1h"]


def fill(calls: Calls) -> None:
    for first in range(0, KEYS, KEYS_AT_ONCE):
        request = rpc.TxnRequest()
        for number in range(first, first + KEYS_AT_ONCE):
            put = request.success.add().request_put
            put.key, put.value = b"key/%09d" % number, b"v"
        calls.txn_call(request, timeout=PATIENCE_S)


class Putting:
    """Puts new keys through one member, one after the other, until it is told to end."""

    def __init__(self, target: str, name: bytes) -> None:
        self.revisions: dict[bytes, int] = {}
        """Of what was acknowledged."""
        self.refusals: set[grpc.StatusCode] = set()
        self._target, self._name = target, name
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        number = 0
        with Calls(self._target) as calls:
            while not self._over.is_set():
                number += 1
                key = b"%b/%d" % (self._name, number)
                try:
                    answer = calls.put_call(rpc.PutRequest(key=key), timeout=PATIENCE_S)
                    self.revisions[key] = answer.header.revision
                except grpc.RpcError as error:
                    self.refusals.add(error.code())

    def end(self) -> None:
        self._over.set()
        self._thread.join()


def leader_and_term(cluster: Cluster, index: int) -> tuple[int, int]:
    status = cluster.status(index)
    return status.leader, status.raftTerm


def what_held(cluster: Cluster, index: int) -> set[str]:
    """What has held the member's event loop, by its metrics."""
    with urllib.request.urlopen(f"{cluster.members[index].client_url}/metrics") as answer:
        text = answer.read().decode()
    return set(
        re.findall(r'^kvorum_event_loop_stall_seconds_count{by="([^"]+)"} [1-9]', text, re.M)
    )


@pytest.mark.parametrize(
    "kinds",
    [("kvorum", "kvorum", "kvorum"), ("kvorum3.5", "kvorum3.5", "stock3.5")],
    ids="+".join,
)
@pytest.mark.extended
def test_large_delete_causes_no_election_and_no_failed_put(kinds: tuple[str, ...]) -> None:
    with start_cluster(kinds, flags_of=flags_of) as cluster, Calls(cluster.targets[0]) as calls:
        cluster.move_leader(0)
        fill(calls)
        before = leader_and_term(cluster, 0)
        putting = [Putting(target, b"by%d" % at) for at, target in enumerate(cluster.targets)]
        request = rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0")
        try:
            deletion = calls.delete_call(request, timeout=PATIENCE_S)
        finally:
            for one in putting:
                one.end()
        assert deletion.deleted >= KEYS
        cluster.wait_equal_hashes()
        assert [leader_and_term(cluster, index) for index in range(3)] == [before] * 3
        assert "apply.delete_range" in what_held(cluster, 0)

        left = {kv.key: kv.mod_revision for kv in calls.get(b"\0", b"\0").kvs}
        for one in putting:
            # "Request timed out" is the one thing that a client may hear beside an answer.
            assert one.refusals <= {grpc.StatusCode.UNAVAILABLE}
            for key, revision in one.revisions.items():
                assert left.get(key) == (revision if revision > deletion.header.revision else None)
