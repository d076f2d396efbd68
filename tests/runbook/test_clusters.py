"""Clusters of several members, and ways to find them.

Promises T1, S3, S4 and S5: docs/facts/promises.md, "Programs" and "Starting".
"""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, start_cluster
from tests.support.commands import CLIENTS, etcdctl, output_of
from tests.support.dns import NameServer
from tests.support.params import extended
from tests.support.proxy_processes import start_proxy


@pytest.mark.parametrize("size", [3, extended(5)], ids=["three", "five"])
def test_T1_S3_static_cluster_tolerates_minority_failure(size: int) -> None:
    """etcd --name … --initial-advertise-peer-urls … --initial-cluster infra0=…,infra1=…,…

    Led, replicated to all, and serving without a minority of its members.
    """
    with start_cluster(["kvorum"] * size) as cluster:
        for index, target in enumerate(cluster.targets):
            assert output_of(f"--endpoints={target}", "put", f"k{index}", "v") == "OK\n"
        for target in cluster.targets:
            listed = output_of(f"--endpoints={target}", "member", "list").splitlines()
            assert len(listed) == size
            assert all(", started, m" in line for line in listed)
            keys = output_of(f"--endpoints={target}", "get", "k", "--prefix", "--keys-only")
            assert keys.split() == [f"k{index}" for index in range(size)]
        for index in range(size // 2):  # a minority may fail
            cluster.kill(index)
        cluster.wait_leader()
        rest = f"--endpoints={','.join(cluster.targets[size // 2 :])}"
        assert output_of(rest, "put", "after", "v", "--command-timeout=20s") == "OK\n"
        cluster.kill(size // 2)  # and no more than that: without a majority nothing is changed
        last = f"--endpoints={cluster.targets[-1]}"
        refused = etcdctl(last, "put", "never", "v", "--command-timeout=2s")
        assert refused.returncode != 0
        cluster.start(*range(size // 2 + 1))
        cluster.wait_healthy()
        cluster.wait_equal_hashes()
        assert output_of(last, "get", "after") == "after\nv\n"


def test_S4_dns_srv_records_bootstrap_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """etcd --discovery-srv example.com; etcdctl --discovery-srv example.com"""
    names = NameServer()
    with names.serving() as dns_port:
        server = f"127.0.0.1:{dns_port}"
        env = {"KVORUM_DNS_SERVER": server}
        flags = ["--discovery-srv=example.com", "--initial-cluster-token=etcd-cluster-1"]
        with contextlib.closing(Cluster(tmp_path, [], env=env)) as cluster:
            for _ in range(3):
                cluster.add_server("kvorum", flags=["--initial-cluster=", *flags])
            for service in ("server", "client"):
                ports = [
                    one.peer_port if service == "server" else one.client_port
                    for one in cluster.members
                ]
                targets = (f"0 0 {port} 127.0.0.1." for port in ports)
                names.add(f"_etcd-{service}._tcp.example.com", "SRV", *targets)
            cluster.start()
            cluster.wait_healthy()
            monkeypatch.setenv("KVORUM_DNS_SERVER", server)
            assert output_of("--discovery-srv", "example.com", "put", "k", "v") == "OK\n"
            listed = output_of("--discovery-srv", "example.com", "member", "list").splitlines()
            assert len(listed) == 3
            assert {line.split(", ")[2] for line in listed} == {"m1", "m2", "m3"}
            told = output_of("-d", "example.com", "endpoint", "status")
            assert told.count("http://127.0.0.1:") == 3


@pytest.mark.parametrize("client", CLIENTS)
def test_S5_load_balancer_may_pick_any_member(client: str, three: Cluster) -> None:
    """Stock's gateway takes the next member for each connection, so for each command."""
    with start_proxy("gateway", f"--endpoints={','.join(three.targets)}", kind="stock") as balancer:
        at = f"--endpoints={balancer.target}"
        for number in range(4):
            assert output_of(at, "put", f"s5/{number}", "v", client=client) == "OK\n"
            assert output_of(at, "get", f"s5/{number}", client=client) == f"s5/{number}\nv\n"
        granted = output_of(at, "lease", "grant", "60", client=client).split()[1]
        assert "granted with TTL(60s)" in output_of(
            at, "lease", "timetolive", granted, client=client
        )
        kept = output_of(at, "lease", "keep-alive", "--once", granted, client=client)
        assert "keepalived with TTL(60)" in kept
        deleted = output_of(at, "del", "s5/", "--prefix", client=client)
        assert deleted == "4\n"
        responses = [json.loads(output_of(at, "get", "s5", "-w", "json")) for _ in three.members]
        assert len({response["header"]["member_id"] for response in responses}) == 3


@pytest.fixture(scope="module")
def three() -> Iterator[Cluster]:
    with start_cluster() as cluster:
        yield cluster
