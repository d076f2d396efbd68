"""One cell of `python -m bench.slow_disks`, without its limit on the time to expiry."""

from __future__ import annotations

import math

from tests.cluster import Cluster
from tests.realistic.slow_disks import run_turns
from tests.waiting import TIMEOUT_S


def test_slow_leader_disk_fails_no_put_and_ends_only_unrenewed_leases(cluster: Cluster) -> None:
    leader = cluster.wait_leader()
    cluster.disks[leader].set_fsync_time(0.2)
    outcome = run_turns(
        cluster,
        busy=[(leader + 2) % 3],
        puts_per_s=50,
        leases_at_leader=1000,
        leases_at_follower=200,
        patience_s=TIMEOUT_S,
    )
    assert not outcome.put_errors, outcome
    assert (outcome.lost_at_leader, outcome.lost_at_follower) == (0, 0), outcome
    assert outcome.expiry_delay_s < math.inf, outcome
