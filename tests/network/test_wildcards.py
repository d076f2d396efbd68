"""Either wildcard address serves both IP families. Run in a namespace of its own."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum.cli.kvorum.status_page import status_page
from kvorum.ops.backup.service.metrics import ServiceMetrics
from kvorum.rpc.listener import bind
from tests.support.certificates import Certificates
from tests.support.network.namespace import Namespace, why_not
from tests.support.programs import start_program
from tests.support.servers import is_healthy, server_command
from tests.support.waiting import wait_until

WILDCARDS = ["0.0.0.0", "[::]"]
LOOPBACKS = ["127.0.0.1", "::1"]


@pytest.fixture
def namespace() -> Iterator[Namespace]:
    if (reason := why_not()) is not None:
        pytest.skip(reason)
    made = Namespace()
    yield made
    made.close()


def running(namespace, folder, *argv):
    words = [*namespace.command(), *server_command(), *argv]
    return start_program(*words, cwd=folder, log=folder / "log")


def wait_healthy(namespace: Namespace, host: str, port: int) -> None:
    wait_until(lambda: namespace.run(lambda: is_healthy(port, host=host)), f"{host} port {port}")


@pytest.mark.parametrize("host", WILDCARDS)
def test_member_gateway_and_proxy_serve_both_families(
    host: str, namespace: Namespace, tmp_path: Path
) -> None:
    member = [
        f"--listen-client-urls=http://{host}:2379",
        f"--listen-peer-urls=http://{host}:2380",
        "--listen-metrics-urls=http://0.0.0.0:2381,http://[::]:2381",
        "--advertise-client-urls=http://127.0.0.1:2379",
    ]
    between = ["start", "--endpoints=127.0.0.1:2379"]
    with (
        running(namespace, tmp_path, *member),
        running(namespace, tmp_path, "gateway", *between, f"--listen-addr={host}:2382"),
        running(namespace, tmp_path, "grpc-proxy", *between, f"--listen-addr={host}:2383"),
    ):
        for loopback in LOOPBACKS:
            for port in (2379, 2381, 2382, 2383):
                wait_healthy(namespace, loopback, port)
            namespace.run(lambda at=loopback: socket.create_connection((at, 2380))).close()


@pytest.mark.parametrize("host", WILDCARDS)
def test_status_page_serves_both_families(host: str, namespace: Namespace) -> None:
    def connect() -> list[str]:
        reached = []
        with status_page(f"http://{host}:2390", ServiceMetrics(0)):
            for loopback in LOOPBACKS:
                with socket.create_connection((loopback, 2390)) as client:
                    reached.append(client.getpeername()[0])
        return reached

    assert namespace.run(connect) == LOOPBACKS


@pytest.mark.parametrize("host", ["0.0.0.0", "::"])
@pytest.mark.parametrize("lack", ["sysctl", "kernel"])
def test_wildcard_serves_ipv4_without_ipv6(
    host: str, lack: str, namespace: Namespace, monkeypatch: pytest.MonkeyPatch
) -> None:
    def connect() -> str:
        if lack == "sysctl":
            Path("/proc/sys/net/ipv6/conf/all/disable_ipv6").write_text("1")
        else:
            monkeypatch.setattr(socket, "has_ipv6", False)
        with bind(host, 2379), socket.create_connection(("127.0.0.1", 2379)) as client:
            return str(client.getpeername()[0])

    assert namespace.run(connect) == "127.0.0.1"


def test_gateway_refuses_its_own_ipv4_address(namespace: Namespace, tmp_path: Path) -> None:
    flags = ["--endpoints=127.0.0.1:2382", "--listen-addr=[::]:2382"]
    with running(namespace, tmp_path, "gateway", "start", *flags) as gateway:
        assert gateway.wait(30) == 1
    assert "should not resolve to the gateway listen addr" in (tmp_path / "log").read_text()


def test_ipv4_peers_pass_the_certificate_check_on_a_wildcard(
    namespace: Namespace, tmp_path: Path
) -> None:
    certificates = Certificates(tmp_path / "pki")
    pair = certificates.pair("peer", hosts=["127.0.0.1"])

    def flags(n: int) -> list[str]:
        return [
            f"--name=m{n}",
            f"--listen-client-urls=http://127.0.0.1:237{n}",
            f"--advertise-client-urls=http://127.0.0.1:237{n}",
            f"--listen-peer-urls=https://[::]:238{n}",
            f"--initial-advertise-peer-urls=https://127.0.0.1:238{n}",
            "--initial-cluster=m1=https://127.0.0.1:2381,m2=https://127.0.0.1:2382",
            *certificates.flags(pair, "peer-"),
        ]

    with running(namespace, tmp_path, *flags(1)), running(namespace, tmp_path, *flags(2)):
        wait_healthy(namespace, "127.0.0.1", 2371)
    assert "::ffff:" not in (tmp_path / "log").read_text()
