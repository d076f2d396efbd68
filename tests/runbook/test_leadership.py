"""Who leads, under load, starved, and cut off.

Promise M4: docs/facts/promises.md, "Maintaining".
"""

import time
from pathlib import Path

import pytest

from tests.support.calls import Calls, status_of
from tests.support.cluster import Cluster, start_cluster
from tests.support.commands import etcdctl, output_of
from tests.support.runbook.writer import Writer
from tests.support.waiting import wait_until

TOLD_S_MAX = 5.0
VALUE_BYTES = 500_000
ROUNDS = 3


def terms_of(cluster: Cluster) -> set[int]:
    return {cluster.status(index).raftTerm for index in range(len(cluster.members))}


def leader_by(cluster: Cluster, index: int) -> int:
    """Id of the leader that a member knows; 0: none."""
    return int(cluster.status(index).leader)


def test_M4_leader_is_stable_under_load(tmp_path: Path) -> None:
    """Large writes, a backup, a compaction and a defragmentation of the leader, and no election.

    The election timeout is twice the default, as other tests run on this machine.
    """
    flags = ["--heartbeat-interval=100", "--election-timeout=2000"]
    with start_cluster(flags=flags) as cluster, Writer(cluster.targets, timeout_s=60) as writer:
        at = f"--endpoints={cluster.targets[cluster.wait_leader()]}"
        before = terms_of(cluster)
        for number in range(ROUNDS):
            put = output_of(at, "put", f"big/{number}", stdin=b"x" * VALUE_BYTES)
            assert put == "OK\n"
            output_of(at, "snapshot", "save", str(tmp_path / f"{number}.db"))
            revision = str(cluster.status(0).header.revision)
            output_of(at, "compaction", revision, "--physical")
            output_of(at, "defrag", "--command-timeout=20s")
        assert terms_of(cluster) == before
        assert len(before) == 1
        writer.wait_written(ROUNDS)
        assert writer.failures == []


@pytest.mark.parametrize("is_timed", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_M4_writes_at_deposed_leader_get_an_answer(is_timed: bool) -> None:
    """It takes the write into its log, hears of its successor, and gives the entry up.

    Stock lets the client wait until the request has timed out, after 7 s.
    """
    with start_cluster() as cluster:
        starved = cluster.wait_leader()
        with Calls(cluster.targets[starved]) as calls:
            calls.put(b"k", b"before")
            cluster.pause(starved)
            cluster.wait_leader(other_than=starved)
            writes = [calls.put_async(b"k", b"%d" % number) for number in range(5)]
            cluster.resume(starved)
            begun_s = time.monotonic()
            for write in writes:
                error = write.exception()
                assert error is None or "previous leader failure" in status_of(error)[1]
            assert not is_timed or time.monotonic() - begun_s < TOLD_S_MAX


def test_M4_partitioned_leader_steps_down_and_rejects_writes() -> None:
    with start_cluster(proxied=True) as cluster:
        alone = cluster.wait_leader()
        others = [index for index in range(3) if index != alone]
        own = f"--endpoints={cluster.targets[alone]}"
        assert output_of(own, "put", "k", "before") == "OK\n"
        assert cluster.proxy is not None
        cluster.proxy.cut([alone], others)
        wait_until(lambda: leader_by(cluster, alone) == 0, "the leader does not step down")
        # Nobody leads this member: changes and reads that must be new are refused, old reads not.
        refused = etcdctl(own, "put", "k", "never", "--command-timeout=1s")
        assert refused.returncode == 1
        assert "context deadline exceeded" in refused.stderr or "etcdserver: " in refused.stderr
        assert etcdctl(own, "get", "k", "--command-timeout=1s").returncode == 1
        assert output_of(own, "get", "k", "--consistency=s") == "k\nbefore\n"
        # The others have a majority, and go on.
        cluster.wait_leader(other_than=alone)
        assert output_of(f"--endpoints={cluster.targets[others[0]]}", "put", "k", "after") == "OK\n"
        cluster.proxy.heal()
        cluster.wait_equal_hashes()
        assert output_of(own, "get", "k") == "k\nafter\n"


def test_M4_writes_fail_without_quorum() -> None:
    with start_cluster() as cluster:
        for target in cluster.targets:
            assert output_of(f"--endpoints={target}", "put", "k", "v") == "OK\n"
        for lost in (1, 2):
            cluster.kill(lost)
        wait_until(lambda: leader_by(cluster, 0) == 0, "the last member goes on knowing a leader")
        left = f"--endpoints={cluster.targets[0]}"
        before = cluster.status(0).header.revision
        for words in (("put", "k", "never"), ("del", "k"), ("lease", "grant", "60")):
            assert etcdctl(left, *words, "--command-timeout=1s").returncode == 1
        assert cluster.status(0).header.revision == before
        cluster.start(1, 2)
        cluster.wait_healthy()
        cluster.wait_equal_hashes()
