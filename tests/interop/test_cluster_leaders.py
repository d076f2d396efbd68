"""Leadership, leases and versions in clusters of real processes."""

import json
import threading
from collections.abc import Iterator

import grpc
import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster
from tests.support.commands import etcdctl
from tests.support.params import extended
from tests.support.waiting import wait_until

DEADLINE_S = 60.0
CALL_S = 20.0


def endpoints_of(cluster: Cluster, *indexes: int) -> str:
    urls = [cluster.endpoints[n] for n in indexes] if indexes else cluster.endpoints
    return f"--endpoints={','.join(urls)}"


def version_of(cluster: Cluster, index: int) -> dict[str, str]:
    return json.loads(cluster.members[index].request("/version").body)


# Leases.


@pytest.mark.parametrize(
    "kinds",
    [extended(["kvorum"] * 3), ["kvorum3.5", "stock3.5", "kvorum3.5"]],
    ids=["kvorum", "mixed"],
)
def test_lease_keep_alive_works_through_any_member(kinds: list[str]) -> None:
    with start_cluster(kinds) as cluster:
        granted = etcdctl(endpoints_of(cluster, 0), "lease", "grant", "600").stdout.split()[1]
        assert etcdctl(endpoints_of(cluster), "put", "k", "v", f"--lease={granted}").returncode == 0
        for index in range(3):
            own = endpoints_of(cluster, index)
            kept = etcdctl(own, "lease", "keep-alive", "--once", granted)
            assert kept.stdout == f"lease {granted} keepalived with TTL(600)\n", kept.stderr
            life = etcdctl(own, "lease", "timetolive", granted, "--keys").stdout
            assert "granted with TTL(600s), remaining(5" in life
            assert "attached keys([k])" in life
            gone = etcdctl(own, "lease", "keep-alive", "--once", "1234")
            assert "etcdserver: requested lease not found" in gone.stderr
            assert "already expired" in etcdctl(own, "lease", "timetolive", "1234").stdout


# Leaders.


def test_leader_shutdown_transfers_leadership() -> None:
    with start_cluster() as cluster:
        leader = cluster.wait_leader()
        cluster.stop(leader)
        assert "leadership transfer finished" in cluster.members[leader].log_text()
        assert cluster.wait_leader(other_than=leader) != leader
        assert etcdctl(endpoints_of(cluster, *cluster.running()), "put", "a", "b").returncode == 0
        cluster.restart(leader)


def test_require_leader_streams_end_on_leader_loss() -> None:
    with start_cluster() as cluster:
        leader = cluster.wait_leader()
        left = (leader + 1) % 3
        with Calls(cluster.members[left].target) as calls:
            asked = threading.Event()
            create = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"a"))

            def requests() -> Iterator[rpc.WatchRequest]:
                yield create
                asked.wait(DEADLINE_S)

            wanting = calls.watch_call(requests(), metadata=(("hasleader", "true"),))
            patient = calls.watch_call(requests())
            assert next(wanting).created
            assert next(patient).created
            for index in range(3):
                if index != left:
                    cluster.kill(index)
            with pytest.raises(grpc.RpcError) as ended:
                next(wanting)
            assert ended.value.code() is grpc.StatusCode.UNAVAILABLE
            assert ended.value.details() == "etcdserver: no leader"
            assert patient.is_active()
            with pytest.raises(grpc.RpcError) as refused:
                calls.put_call(
                    rpc.PutRequest(key=b"a"), timeout=CALL_S, metadata=(("hasleader", "true"),)
                )
            assert refused.value.details() == "etcdserver: no leader"
            asked.set()
            patient.cancel()


# Versions.


def test_rolling_downgrade_lowers_cluster_version() -> None:
    with start_cluster(["kvorum3.6"] * 3) as cluster:
        cluster.wait_version_everywhere("3.6")
        every = endpoints_of(cluster)
        asked = etcdctl(every, "downgrade", "validate", "3.5")
        assert asked.stdout == "Downgrade validate success, cluster version 3.6\n"
        refused = etcdctl(every, "downgrade", "enable", "3.4")
        assert "etcdserver: invalid downgrade target version" in refused.stderr
        enabled = etcdctl(every, "downgrade", "enable", "3.5")
        assert enabled.stdout == "Downgrade enable success, cluster version 3.6\n"
        cluster.wait_version_everywhere("3.5")
        for index, member in enumerate(cluster.members):
            assert version_of(cluster, index)["storage"] == "3.5.0"
            cluster.stop(index)
            member.extra_flags.append("--emulated-version=3.5")
            cluster.restart(index)
            assert etcdctl(every, "put", f"k{index}", "v").returncode == 0
        wait_until(
            lambda: any(
                "the cluster has been downgraded" in one.log_text() for one in cluster.members
            ),
            "the downgrade does not end",
        )
        cluster.wait_equal_hashes()
