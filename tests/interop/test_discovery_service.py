"""Initial members that discover each other through an etcd cluster, stock or Kvorum."""

from collections.abc import Iterator

import pytest

from tests.support.calls import Calls
from tests.support.cluster import start_cluster
from tests.support.params import extended
from tests.support.servers import start_server
from tests.support.waiting import wait_until

TOKEN = "6c007a14875d53d9bf0ef5a6fc0257c817f0fb83"


@pytest.fixture(params=["kvorum", extended("stock")])
def service(request: pytest.FixtureRequest) -> Iterator[str]:
    """`host:port` of an etcd that the size of a new cluster was put into."""
    with start_server(request.param) as server:
        with Calls(server.target) as calls:
            calls.put(f"/_etcd/registry/{TOKEN}/_config/size".encode(), b"3")
        yield server.target


def discovering(service, count, token=TOKEN):
    """Members that know the service alone, started."""
    flags = ["--initial-cluster=", f"--discovery-endpoints={service}", f"--discovery-token={token}"]
    return start_cluster(["kvorum"] * count, flags=flags, wait=False)


def test_discovery_bootstraps_three_members(service: str) -> None:
    with discovering(service, 3) as cluster:
        cluster.wait_healthy()
        with Calls(service) as calls:
            prefix = f"/_etcd/registry/{TOKEN}/members/".encode()
            found = calls.get(prefix, prefix + b"\xff").kvs
        written = {bytes(one.value).decode() for one in found}
        assert written == {f"{one.name}={one.peer_url}" for one in cluster.members}
        ids = {f"{cluster.status(index).header.member_id:x}" for index in range(3)}
        assert {bytes(one.key).rsplit(b"/", 1)[1].decode() for one in found} == ids
        with discovering(service, 1) as late:
            assert late.members[0].wait_exit(60) == 1
            assert "discovery: cluster is full" in late.members[0].log_text()
        with Calls(service) as calls:
            calls.put(f"/_etcd/registry/{TOKEN}/_config/size".encode(), b"invalid")
        cluster.restart(1)  # from its data: the token is not looked at again
        cluster.wait_equal_hashes()


def test_discovery_waits_for_peers(service: str) -> None:
    with discovering(service, 1) as cluster:
        cluster.wait_log(0, "waiting for peers from the discovery service")
        assert '"needed-peers":2' in cluster.members[0].log_text()


def test_discovery_rejects_token_without_size(service: str) -> None:
    with discovering(service, 1, token="unknown") as cluster:
        assert cluster.members[0].wait_exit(60) == 1
        told = cluster.members[0].log_text()
        assert "discovery: size key not found" in told
        assert "at /_etcd/registry/<token>/_config/size" in told


def test_discovery_rejects_negative_size() -> None:
    """GHSA-9gp7-6833-wv89: the member crashed."""
    with start_server() as server, Calls(server.target) as calls:
        calls.put(f"/_etcd/registry/{TOKEN}/_config/size".encode(), b"-1")
        with discovering(server.target, 1) as cluster:
            assert cluster.members[0].wait_exit(60) == 1
            assert "discovery: size key is bad" in cluster.members[0].log_text()


def test_discovery_retries_unreachable_service() -> None:
    with start_server() as server:
        with Calls(server.target) as calls:
            calls.put(f"/_etcd/registry/{TOKEN}/_config/size".encode(), b"1")
        server.kill9()
        with discovering(server.target, 1) as cluster:
            cluster.wait_log(0, "failed to reach the discovery service; retrying")
            server.start()
            server.wait_ready()
            cluster.wait_healthy()
            wait_until(lambda: cluster.status(0).leader, "a leader")
