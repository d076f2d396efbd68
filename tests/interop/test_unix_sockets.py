"""Unix sockets between stock's programs and ours: clients, and members of one cluster."""

from pathlib import Path

import pytest

from tests.support.calls import Calls
from tests.support.certificates import Certificates
from tests.support.cluster import start_cluster
from tests.support.commands import output_of
from tests.support.params import extended
from tests.support.servers import start_server

STOCK_URL = "unix://m{number}:1"
"""Stock's members find each other by files in the working directory alone."""


@pytest.mark.parametrize("server_kind", ["kvorum", "stock"])
def test_etcdctl_reaches_a_member_by_its_socket(
    server_kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """3.5.1 knows only files in its working directory, named like `host:port`."""
    monkeypatch.chdir(tmp_path)
    url = "unix://localhost:2379"
    with start_server(server_kind, extra_flags=["--advertise-client-urls", url]) as server:
        server.terminate()
        server.extra_flags.append(f"--listen-client-urls={server.client_url},{url}")
        server.restart()
        for number, client in enumerate(["kvorum", "stock3.5"]):
            for endpoint in (url, "unix:localhost:2379", f"unix://{tmp_path}/localhost:2379"):
                output_of(f"--endpoints={endpoint}", "put", f"k{number}", endpoint, client=client)
                text = output_of(f"--endpoints={endpoint}", "get", f"k{number}", client=client)
                assert text == f"k{number}\n{endpoint}\n"
            health = output_of(
                f"--endpoints={url}", "endpoint", "health", "--cluster", client=client
            )
            assert health.startswith(f"{url} is healthy")


@pytest.mark.parametrize(
    ("kinds", "url"),
    [
        extended(["kvorum", "kvorum", "kvorum"], "unix://{folder}/m{number}"),
        (["kvorum", "kvorum", "kvorum"], "unixs://{folder}/m{number}"),
        extended(["kvorum3.5", "stock3.5", "stock3.5"], STOCK_URL),
        (["kvorum3.6", "kvorum3.6", "stock3.6"], STOCK_URL),
    ],
)
def test_members_speak_over_sockets(
    kinds: list[str], url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    urls = [url.format(folder=tmp_path, number=number) for number in range(3)]
    named = ",".join(f"m{number + 1}={url}" for number, url in enumerate(urls))

    certificates = Certificates(tmp_path / "certificates")

    def flags(index: int, _: str) -> list[str]:
        return [
            f"--listen-peer-urls={urls[index]}",
            f"--initial-advertise-peer-urls={urls[index]}",
            f"--initial-cluster={named}",
            f"--peer-cert-file={certificates.peer.cert}",
            f"--peer-key-file={certificates.peer.key}",
            f"--peer-trusted-ca-file={certificates.ca}",
        ]

    with start_cluster(kinds, flags_of=flags) as cluster:
        assert sum(path.is_socket() for path in tmp_path.iterdir()) == len(kinds)
        for index in range(3):
            with Calls(cluster.members[index].target) as calls:
                calls.put(b"k%d" % index, b"v")
        cluster.wait_equal_hashes()
        leader = cluster.wait_leader()
        cluster.kill(leader)
        cluster.wait_leader(other_than=leader)
        cluster.restart(leader)
        cluster.wait_equal_hashes()
