"""`--force-new-cluster`: one member is left of three. Ours does what stock 3.5.1 does."""

import json

import pytest

from kvorum.embed.forced_start import MARKER
from kvorum.proto import rpc_pb2 as rpc
from tests.support.calls import Calls
from tests.support.cluster import Cluster, command_of, start_cluster
from tests.support.commands import etcdctl, output_of
from tests.support.ops_cli import FAILED, kvorum
from tests.support.params import extended

GRANT_S = 10.0


def lose_two(cluster: Cluster, rescuer: str) -> None:
    """Writes, and then a `kill -9` of all three; two do not come back.

    Stock drops the last entry: it was acknowledged, but its log does not yet call it committed. Its
    database may have the effect all the same, and new members then never equal it. So for stock the
    last entry is one without an effect on keys.
    """
    with Calls(cluster.targets[0]) as calls:
        for number in range(20):
            calls.put(b"k/%d" % number, b"v")
        if rescuer == "stock3.5":
            calls.grant_call(rpc.LeaseGrantRequest(TTL=600), timeout=GRANT_S)
    cluster.wait_equal_hashes()
    for index in range(3):
        cluster.kill(index)


def scale_out(cluster: Cluster) -> None:
    """Add a member to the cluster of one."""
    target = cluster.targets[0]
    fourth = cluster.add_server("kvorum3.5", state="existing")
    name, url = cluster.members[fourth].name, cluster.members[fourth].peer_url
    output_of(f"--endpoints={target}", "member", "add", name, f"--peer-urls={url}")
    named = f"m1={cluster.members[0].peer_url},{name}={url}"
    cluster.members[fourth].extra_flags.append(f"--initial-cluster={named}")
    cluster.start(fourth)
    cluster.wait_healthy(0, fourth)
    cluster.wait_equal_hashes([0, fourth])


@pytest.mark.parametrize(
    ("founders", "rescuer"),
    [
        ("kvorum3.5", "kvorum3.5"),
        extended("stock3.5", "stock3.5"),
        extended("stock3.5", "kvorum3.5"),
    ],
    ids=["ours", "stock", "ours on a directory of stock"],
)
def test_force_new_cluster_keeps_data_and_accepts_new_member(founders: str, rescuer: str) -> None:
    with start_cluster([founders] * 3) as cluster:
        before = cluster.status(0).header
        lose_two(cluster, rescuer)
        last = cluster.members[0]
        last.command, own_flags = command_of(rescuer)
        usual = [one for one in last.extra_flags if "emulated-version" not in one] + own_flags
        last.extra_flags = [*usual, "--force-new-cluster"]
        last.start()
        cluster.wait_healthy(0)

        at = f"--endpoints={last.target}"
        listed = json.loads(output_of(at, "member", "list", "--write-out=json"))
        assert [one["name"] for one in listed["members"]] == ["m1"]
        assert listed["header"]["cluster_id"] == before.cluster_id
        assert listed["members"][0]["ID"] == before.member_id
        keys = output_of(at, "get", "k/", "--prefix", "--keys-only").split()
        assert len(keys) == 20
        last.wait_log("forcing restart member")

        last.extra_flags = usual  # taken away again, as the operator should
        cluster.restart(0)
        assert output_of(at, "put", "after", "v") == "OK\n"
        scale_out(cluster)
        assert etcdctl(at, "endpoint", "health", "--cluster").returncode == 0


def test_leftover_flag_removes_no_running_member_and_recovers_a_second_time() -> None:
    """Stock removes the new member. The flag is a variable, which only a metric shows remotely."""
    with start_cluster(["kvorum3.5"] * 3) as cluster:
        lose_two(cluster, "kvorum3.5")
        last, at = cluster.members[0], f"--endpoints={cluster.targets[0]}"
        last.env["ETCD_FORCE_NEW_CLUSTER"] = "true"
        last.start()
        cluster.wait_healthy(0)
        assert "force-new-cluster" not in kvorum("doctor", at).stdout
        scale_out(cluster)
        done = kvorum("doctor", at)
        assert (done.returncode, "m1 runs with force-new-cluster" in done.stdout) == (FAILED, True)

        last.kill9()
        last.start()
        assert last.wait_exit() == 1
        assert "would remove running members: m4." in last.log_text()
        del last.env["ETCD_FORCE_NEW_CLUSTER"]
        last.start()
        cluster.wait_healthy(0, 3)
        assert "m4" in output_of(at, "member", "list")
        assert not (last.data_dir / "member" / MARKER).exists()

        for _ in range(2):  # the second time, the flag is left over and m5 is lost
            cluster.kill(0)
            cluster.kill(len(cluster.members) - 1)
            last.env["ETCD_FORCE_NEW_CLUSTER"] = "true"
            last.start()
            cluster.wait_healthy(0)
            assert output_of(at, "member", "list").count("\n") == 1
            scale_out(cluster)


def test_force_new_cluster_on_empty_directory_starts_normally() -> None:
    """Stock starts as always then; so do we, and say that there is nothing."""
    with start_cluster(["kvorum"], flags=["--force-new-cluster"]) as cluster:
        cluster.members[0].wait_log("--force-new-cluster found no data")
        assert output_of(f"--endpoints={cluster.targets[0]}", "put", "k", "v") == "OK\n"
