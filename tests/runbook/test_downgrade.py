"""A cluster of Kvorum is taken down to stock etcd, member by member, and up again.

The commands are those of docs/operate/downgrade.md. Clients write all the time, and logs are
cut often, so that directories change hands with raft snapshots in them.
"""

from collections.abc import Iterator

import pytest

from tests.support.cluster import Cluster, command_of, start_cluster
from tests.support.commands import get, output_of
from tests.support.params import extended
from tests.support.runbook.writer import Writer
from tests.support.waiting import wait_until

SNAPSHOT_COUNT = 30
FLAGS = [f"--snapshot-count={SNAPSHOT_COUNT}"]
KEEP_LITTLE = f"--snapshot-catchup-entries={SNAPSHOT_COUNT // 2}"
"""Stock 3.5.1 cannot be told so: it keeps 5000 entries for members that lag."""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with start_cluster(["kvorum"] * 3, flags=[*FLAGS, KEEP_LITTLE]) as started:
        started.wait_version_everywhere("3.6")
        yield started


def downgrade(cluster: Cluster, *arguments: str) -> str:
    """Asked of a member of ours: stock 3.5.1 does what it is asked, but never answers."""
    target = cluster.targets[cluster.kinds.index("kvorum")]
    return output_of(f"--endpoints={target}", "downgrade", *arguments)


def allow_downgrade(cluster: Cluster) -> None:
    """As the page says: the next step is taken when every member is ready."""
    told = downgrade(cluster, "validate", "3.5")
    assert told == "Downgrade validate success, cluster version 3.6\n"
    assert downgrade(cluster, "enable", "3.5") == "Downgrade enable success, cluster version 3.6\n"
    for index in cluster.running():
        cluster.wait_log(index, "The server is ready to downgrade")


def stop(cluster: Cluster, index: int) -> None:
    assert cluster.stop(index) == -15


def start_as(cluster: Cluster, index: int, kind: str, *flags: str) -> None:
    """Start a program on the directory as it lies there."""
    member = cluster.members[index]
    member.command, own = command_of(kind)
    member.extra_flags = [*FLAGS, *own, *flags]
    cluster.kinds[index] = kind
    member.start()
    cluster.wait_healthy(index)


def leader_second(cluster: Cluster) -> tuple[int, int, int]:
    leader = cluster.wait_leader()
    first, last = (index for index in range(3) if index != leader)
    return first, leader, last


def wait_written(writer: Writer, count: int = 2 * SNAPSHOT_COUNT) -> None:
    """Until the log has been cut."""
    writer.wait_written(count)


def wait_ended(cluster: Cluster, index: int) -> None:
    port = cluster.members[index].peer_port
    wait_until(
        lambda: get("127.0.0.1", "/downgrade/enabled", port)[1] == "false", "the downgrade ends"
    )


def check_nothing_lost(cluster: Cluster, writer: Writer) -> None:
    cluster.wait_equal_hashes()
    assert [writer.missing(target) for target in cluster.targets] == [set()] * 3


def test_rolling_downgrade_to_stock_35_and_back_loses_no_writes(
    cluster: Cluster,
) -> None:
    with Writer(cluster.targets) as writer:
        wait_written(writer)
        allow_downgrade(cluster)
        first, *_, last = order = leader_second(cluster)
        for index in order:
            if index == last:  # a stock 3.5 leader ends the downgrade without waiting for it
                cluster.move_leader(first)
                wait_ended(cluster, last)
            stop(cluster, index)
            start_as(cluster, index, "stock3.5", "--experimental-downgrade-check-time=200ms")
            wait_written(writer)
        for index in range(3):
            wait_ended(cluster, index)
        for index in leader_second(cluster):
            stop(cluster, index)
            start_as(cluster, index, "kvorum")
            wait_written(writer)
        cluster.wait_version_everywhere("3.6")
    check_nothing_lost(cluster, writer)


@pytest.mark.parametrize("moved", [extended(0), pytest.param(1, marks=pytest.mark.soak), 2])
@pytest.mark.extended
def test_cancelled_downgrade_upgrades_again(cluster: Cluster, moved: int) -> None:
    with Writer(cluster.targets) as writer:
        allow_downgrade(cluster)
        order = leader_second(cluster)
        for index in order[:moved]:
            stop(cluster, index)
            start_as(cluster, index, "stock3.5")
        wait_written(writer)
        downgrade(cluster, "cancel")
        for index in order[moved:]:
            stop(cluster, index)
            start_as(cluster, index, "kvorum")
        for index in order[:moved]:
            stop(cluster, index)
            start_as(cluster, index, "kvorum")
        cluster.wait_version_everywhere("3.6")
    check_nothing_lost(cluster, writer)


@pytest.mark.extended
def test_downgraded_lagging_member_gets_snapshot_from_kvorum(
    cluster: Cluster,
) -> None:
    with Writer(cluster.targets) as writer:
        allow_downgrade(cluster)
        leader = cluster.wait_leader()
        away, other = (index for index in range(3) if index != leader)
        stop(cluster, away)
        wait_written(writer, 5 * SNAPSHOT_COUNT)
        start_as(cluster, away, "stock3.5")
        cluster.wait_log(away, "applied snapshot")
        for index in (other, leader):
            stop(cluster, index)
            start_as(cluster, index, "stock3.5")
    check_nothing_lost(cluster, writer)
