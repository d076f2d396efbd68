"""What holds a member's event loop for seconds does not cost the cluster its leader.

And a leader that can do no work at all, for good, does: its loop hangs, or its disk.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Iterable
from pathlib import Path

import pytest

from kvorum.proto.rpc_pb2 import StatusRequest
from tests.cluster import Cluster, start_cluster
from tests.interop.clients import put_for_sure
from tests.robustness.calls import Calls
from tests.robustness.power_loss.watched_disk import WatchedDisk
from tests.servers import under_test_is_stock

HOLDING = Path(__file__).parent / "holding"
HOLD_S = 6.0
"""Others wait for a silent leader for 2 s at most, and for a silent stream for 5 s."""
FOR_GOOD_S = 600.0
STATUS_S = 30.0

pytestmark = [
    pytest.mark.skipif(under_test_is_stock(), reason="stock has no event loop to hold"),
]


def let_hold(monkeypatch: pytest.MonkeyPatch, hold_s: float) -> None:
    """Members that are started from now on can be held for so long by `hold`."""
    monkeypatch.setenv("PYTHONPATH", str(HOLDING))
    monkeypatch.setenv("HOLD_S", str(hold_s))


def hold(cluster: Cluster, indexes: Iterable[int]) -> None:
    """Hold the event loops of these members."""
    for index in indexes:
        process = cluster.members[index].process
        assert process is not None
        process.send_signal(signal.SIGUSR1)


def leader_and_term(cluster: Cluster) -> tuple[int, int]:
    """What all members say, once none of them is held."""
    told = set()
    for target in cluster.targets:
        with Calls(target) as calls:
            status = calls.status_call(StatusRequest(), timeout=STATUS_S)
            told.add((status.leader, status.raftTerm))
    assert len(told) == 1, told
    return told.pop()


KVORUM = ("kvorum", "kvorum", "kvorum")


@pytest.mark.parametrize(
    ("kinds", "held"),
    [
        (KVORUM, [0]),
        (KVORUM, [1, 2]),
        pytest.param(KVORUM, [0, 1, 2], marks=pytest.mark.extended),
        (("kvorum3.5", "stock3.5", "stock3.5"), [0]),
        (("stock3.5", "kvorum3.5", "kvorum3.5"), [1, 2]),
    ],
    ids=["leader", "followers", "everybody", "leader-of-stock", "followers-of-stock"],
)
def test_blocked_event_loop_causes_no_election(
    monkeypatch: pytest.MonkeyPatch, kinds: tuple[str, ...], held: list[int]
) -> None:
    let_hold(monkeypatch, HOLD_S)
    with start_cluster(kinds) as cluster:
        cluster.move_leader(0)
        before = leader_and_term(cluster)
        begun_s = time.monotonic()
        hold(cluster, held)
        with Calls(cluster.targets[0]) as calls:
            put_for_sure(calls, b"behind", b"the hold")
        assert time.monotonic() - begun_s > HOLD_S / 2, "nothing was held"
        assert leader_and_term(cluster) == before


def test_leader_with_hung_event_loop_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    let_hold(monkeypatch, FOR_GOOD_S)
    with start_cluster() as cluster:
        leader = cluster.wait_leader()
        hold(cluster, [leader])
        others = [index for index in range(3) if index != leader]
        with Calls(cluster.targets[others[0]]) as calls:
            put_for_sure(calls, b"led by", b"another")
        assert cluster.status(others[0]).leader in {
            cluster.status(index).header.member_id for index in others
        }
        cluster.kill(leader)  # it would not end by itself


@pytest.mark.parametrize("clients", [1, 20])
def test_leader_with_hung_disk_is_replaced(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, clients: int
) -> None:
    """One client alone has the leader's loop wait for the disk, with many the log's thread does."""
    disk = WatchedDisk.made_in(tmp_path)
    for name, value in disk.environment().items():
        monkeypatch.setenv(name, value)
    with start_cluster(flags_of=lambda index, _: [f"--data-dir={disk.folder}/{index}"]) as cluster:
        leader = cluster.wait_leader()
        with Calls(cluster.targets[leader]) as calls:
            for _ in range(50):
                for call in [calls.put_async(b"k", b"v") for _ in range(clients)]:
                    call.result()
            disk.begin("flush-hangs", f"/{leader}/")
            waiting = [calls.put_async(b"k", b"v") for _ in range(clients)]
            other = cluster.wait_leader(other_than=leader)
            with Calls(cluster.targets[other]) as others:
                others.put(b"led by", b"another")
            disk.end("flush-hangs")
            for call in waiting:
                call.exception()  # nothing but an end of it is promised
        cluster.wait_equal_hashes()
