"""One cell of `python -m bench.slow_disks`, without its limit on the time to expiry.

Stock is no control here: it loses leases at this fsync time.
"""

import math

import pytest

from kvorum.rpc.services.lease import RUNNING_MAX
from tests.support.cluster import start_cluster
from tests.support.params import extended
from tests.support.realistic.slow_disks import run_turns
from tests.support.waiting import TIMEOUT_S


# Each batch of forwarded renewals takes a round trip, so many need a machine that keeps up.
@pytest.mark.extended
@pytest.mark.parametrize("forwarded", [RUNNING_MAX, extended(200)])
def test_slow_leader_disk_fails_no_put_and_ends_only_unrenewed_leases(forwarded: int) -> None:
    # Not the fixture: its frequent Raft snapshots pause the writes, and what starves catches up.
    with start_cluster(flags=["--election-timeout=2500"], realistic=True) as cluster:
        leader = cluster.wait_leader()
        cluster.disks[leader].set_fsync_time(0.2)
        outcome = run_turns(
            cluster,
            # The leader's own writes keep its apply behind; a follower's keep its WAL busy.
            busy=[leader, (leader + 2) % 3],
            puts_per_s=50,
            leases_at_leader=2000,
            leases_at_follower=forwarded,
            patience_s=TIMEOUT_S,
        )
    assert not outcome.put_errors, outcome
    assert (outcome.lost_at_leader, outcome.lost_at_follower) == (0, 0), outcome
    assert outcome.expiry_delay_s < math.inf, outcome
