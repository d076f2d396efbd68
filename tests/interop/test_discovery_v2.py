"""Initial members that use `--discovery`, with the v2 API of stock 3.5 as the service."""

import json
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster import Cluster
from tests.support.params import extended
from tests.support.servers import start_server


@pytest.fixture
def token() -> Iterator[str]:
    """URL of a token for three members."""
    with start_server("stock", extra_flags=["--enable-v2=true"]) as server:
        url = f"{server.client_url}/v2/keys/discovery/6c007a14"
        ask(f"{url}/_config/size", b"value=3")
        yield url


def ask(url: str, form: bytes | None = None) -> Any:
    method = "GET" if form is None else "PUT"
    head = {"Content-Type": "application/x-www-form-urlencoded"}
    with urllib.request.urlopen(
        urllib.request.Request(url, form, head, method=method), timeout=10
    ) as answer:
        return json.load(answer)


def add(cluster: Cluster, kinds: Sequence[str], token: str, *more: str) -> None:
    """Start members that know the service alone."""
    for kind in kinds:
        flags = ["--initial-cluster=", f"--discovery={token}", *more]
        cluster.start(cluster.add_server(kind, flags=flags))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path, [])) as made:
        yield made


@pytest.mark.parametrize("kinds", [extended(["kvorum"] * 3), ["kvorum", "stock3.6", "stock3.6"]])
def test_v2_discovery_bootstraps_three_members(
    cluster: Cluster, token: str, kinds: list[str]
) -> None:
    add(cluster, kinds, token)
    cluster.wait_healthy()
    nodes = ask(token)["node"]["nodes"]
    ids = {f"{cluster.status(index).header.member_id:x}" for index in range(3)}
    assert {node["key"].rpartition("/")[2] for node in nodes} == ids
    assert {node["value"] for node in nodes} == {f"{m.name}={m.peer_url}" for m in cluster.members}
    cluster.restart(0)  # from its data: the token is not looked at again
    cluster.wait_equal_hashes()
    add(cluster, ["kvorum"], token)
    assert cluster.members[3].wait_exit(60) == 1
    assert "discovery: cluster is full" in cluster.members[3].log_text()


def test_v2_discovery_resumes_after_restart(cluster: Cluster, token: str) -> None:
    add(cluster, ["kvorum"], token)
    cluster.wait_log(0, '"needed-peers":2')
    cluster.kill(0)
    cluster.members[0].start()
    add(cluster, ["kvorum", "kvorum"], token)
    cluster.wait_healthy()


def test_v2_discovery_rejects_token_without_size(cluster: Cluster, token: str) -> None:
    add(cluster, ["kvorum"], f"{token}-unknown")
    assert cluster.members[0].wait_exit(60) == 1
    assert "discovery: size key not found" in cluster.members[0].log_text()


def test_v2_discovery_uses_proxy(cluster: Cluster, token: str) -> None:
    """The service itself is the proxy: it answers a request for a whole URL, too."""
    ask(f"{token}/_config/size", b"value=1")
    service = token.partition("/v2")[0]
    elsewhere = token.replace(service, "http://nowhere.invalid")
    add(cluster, ["kvorum"], elsewhere, f"--discovery-proxy={service}")
    cluster.wait_healthy()
