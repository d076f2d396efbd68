"""What holds a member's event loop for seconds does not cost the cluster its leader.

This shows it with real threads and with stock members; `tests/simulation` has the other cases.
"""

import signal
import time
from collections.abc import Iterable
from pathlib import Path

import pytest

from kvorum.proto.rpc_pb2 import StatusRequest
from tests.support.calls import Calls
from tests.support.clients import put_for_sure
from tests.support.cluster import Cluster, start_cluster
from tests.support.params import extended
from tests.support.servers import under_test_is_stock

HOLDING = Path(__file__).parent / "holding"
HOLD_S = 6.0
"""Others wait for a silent leader for 2 s at most, and for a silent stream for 5 s."""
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
        extended(KVORUM, [0]),
        (("kvorum3.5", "stock3.5", "stock3.5"), [0]),
        (("stock3.5", "kvorum3.5", "kvorum3.5"), [1, 2]),
    ],
    ids=["leader", "leader-of-stock", "followers-of-stock"],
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
