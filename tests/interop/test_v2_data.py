"""v2 data of stock members is never dropped silently, whichever way it reaches a Kvorum member."""

import json
import os
import subprocess
import urllib.error
import urllib.request

import pytest

from kvorum.datadir.migrate import prepare_for_stock
from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG
from tests.support.cluster import start_cluster
from tests.support.interop.v2 import v2
from tests.support.params import extended, stock_versions
from tests.support.random_requests import Connection
from tests.support.stock import require_stock
from tests.support.waiting import wait_until

each_version = pytest.mark.parametrize("version", stock_versions("3.3", "3.5"))
SKIP_CHECK = "--v2-deprecation=write-only-skip-check"


def start_v2_cluster(version, kvorum_flags=(), stock_flags=()):
    """Start one Kvorum member, and two stock members that serve the v2 API."""
    return start_cluster(
        [f"kvorum{version}", f"stock{version}", f"stock{version}"],
        flags_of=lambda index, _: ["--enable-v2", *stock_flags] if index else kvorum_flags,
    )


def put_many(member, count):
    with Connection(member) as connection:
        for _ in range(count):
            connection.call("Put", key=b"k", value=b"v")


def wait_refusal(member):
    wait_until(lambda: member.returncode, "the member goes on")
    assert "the cluster has v2 data" in member.log_text().splitlines()[-1]


@each_version
@pytest.mark.parametrize("way", ["log", extended("snapshot")])
def test_v2_data_blocks_join_until_check_is_skipped(version, way):
    flags = ["--snapshot-count=100"] if way == "snapshot" else []
    with start_v2_cluster(version, stock_flags=flags) as cluster:
        ours = cluster.members[0]
        cluster.stop(0)
        cluster.wait_leader()
        v2(cluster.members[1], "PUT", b"value=precious")
        if way == "snapshot":  # stock keeps 5,000 entries behind a snapshot
            put_many(cluster.members[1], 5_300)
        for _ in range(2):  # the second time, the entry is applied already
            ours.start()
            wait_refusal(ours)
        assert ("applied snapshot" in ours.log_text()) == (way == "snapshot")
        wal_dir = ours.data_dir / "member/wal"
        with pytest.raises(ConfigError, match="would lack it"):
            prepare_for_stock(ours.data_dir, wal_dir, None, force=False, log=NO_LOG)
        ours.extra_flags.append(SKIP_CHECK)
        cluster.restart(0)
        ours.extra_flags.remove(SKIP_CHECK)
        cluster.restart(0)


@pytest.mark.extended
@each_version
def test_v2_data_that_was_deleted_does_not_block_join(version):
    with start_v2_cluster(version) as cluster:
        cluster.stop(0)
        cluster.wait_leader()
        v2(cluster.members[1], "PUT", b"value=1")
        v2(cluster.members[1], "DELETE")
        cluster.restart(0)


@each_version
def test_v2_data_stops_leader_from_sending_snapshots(version):
    flags = ["--snapshot-count=10", "--snapshot-catchup-entries=2"]
    with start_v2_cluster(version, kvorum_flags=flags) as cluster:
        cluster.move_leader(0)
        v2(cluster.members[2], "PUT", b"value=precious")
        cluster.wait_log(0, "neither replicates nor expires")
        cluster.stop(2)
        while cluster.members[0].log_text().count("compacted Raft logs") < 3:
            put_many(cluster.members[0], 10)
        cluster.start(2)
        cluster.wait_log(0, "This snapshot would erase it")
        cluster.move_leader(1)
        cluster.wait_equal_hashes()
        assert v2(cluster.members[2], "GET") == "precious"


@pytest.mark.extended
def test_v2_client_reads_from_stock_members_of_mixed_cluster():
    with start_v2_cluster("3.3") as cluster:
        v2(cluster.members[1], "PUT", b"value=1")
        with pytest.raises(urllib.error.HTTPError) as refusal:
            v2(cluster.members[0], "GET")
        assert "ETCDCTL_API=3" in json.load(refusal.value)["message"]
        command = [
            require_stock("3.3").etcdctl,
            f"--endpoints={cluster.endpoints[0]},{cluster.endpoints[1]}",
        ]
        for _ in range(12):
            read = subprocess.check_output(
                [*command, "get", "--quorum", "net"], env={"PATH": os.defpath}
            )
            assert read == b"1\n"
