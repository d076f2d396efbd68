"""Processes whose C library asks a name server that leaves some queries unanswered."""

import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.dns import NameServer
from tests.support.programs import start_program
from tests.support.servers import free_port, is_healthy, server_command
from tests.support.waiting import TIMEOUT_S, wait_until

Start = Callable[..., "subprocess.Popen[bytes]"]

EXIT_S = 15.0
"""Less than one unanswered query takes."""
RESOLV_CONF = "nameserver {}\noptions timeout:30 attempts:5\n"
WITH_RESOLV_CONF = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'


@pytest.fixture
def names() -> NameServer:
    return NameServer()


@pytest.fixture
def start(names: NameServer, tmp_path: Path) -> Iterator[Start]:
    """Return a function that runs `etcd` with `names` as its name server."""
    host = "127.53.{}.{}".format(*divmod(free_port(), 256))  # resolv.conf cannot name a port
    (tmp_path / "resolv.conf").write_text(RESOLV_CONF.format(host))
    prefix = ["unshare", "--mount", "sh", "-c", WITH_RESOLV_CONF, str(tmp_path / "resolv.conf")]
    if subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this machine lets root mount nothing")

    def start(*arguments: str) -> subprocess.Popen[bytes]:
        command = [*prefix, *server_command(), *arguments]
        return stack.enter_context(start_program(*command, cwd=tmp_path))

    with names.serving(host, 53), ExitStack() as stack:
        yield start


def member_flags(name: str, client_port: int, peer_ports: dict[str, int]) -> list[str]:
    urls = {other: f"http://{other}.test:{port}" for other, port in peer_ports.items()}
    return [
        f"--name={name}",
        f"--listen-client-urls=http://127.0.0.1:{client_port}",
        f"--advertise-client-urls=http://127.0.0.1:{client_port}",
        f"--listen-peer-urls=http://127.0.0.1:{peer_ports[name]}",
        f"--initial-advertise-peer-urls={urls[name]}",
        "--initial-cluster=" + ",".join(map("=".join, urls.items())),
    ]


def test_quorum_forms_and_members_exit_while_a_name_is_unanswered(
    names: NameServer, start: Start
) -> None:
    peer_ports = {name: free_port() for name in ("a", "b", "down")}
    client_ports = {name: free_port() for name in ("a", "b")}
    names.add("a.test", "A", "127.0.0.1")
    names.add("b.test", "A", "127.0.0.1")
    names.silent.add("down.test")
    members = [start(*member_flags(name, port, peer_ports)) for name, port in client_ports.items()]
    wait_until(lambda: all(map(is_healthy, client_ports.values())), timeout_s=TIMEOUT_S)
    for member in members:
        member.terminate()
        assert member.wait(EXIT_S) == -signal.SIGTERM


@pytest.mark.parametrize(
    "flags",
    [
        "--discovery-srv=down.test --initial-cluster=",
        "grpc-proxy start --listen-addr=127.0.0.1:0 --discovery-srv=down.test",
        pytest.param(
            "--discovery=http://down.test/x --initial-cluster=", marks=pytest.mark.extended
        ),
        pytest.param("--initial-cluster=a=http://down.test:1", marks=pytest.mark.extended),
    ],
)
def test_unanswered_lookup_at_startup_does_not_delay_the_exit(
    names: NameServer, start: Start, flags: str
) -> None:
    names.add("a.test", "A", "127.0.0.1")
    services = ("_etcd-server-ssl._tcp.", "_etcd-client-ssl._tcp.", "")
    names.silent.update(f"{service}down.test" for service in services)
    member = [] if "proxy" in flags else member_flags("a", free_port(), {"a": free_port()})
    process = start(*member, *flags.split())
    wait_until(lambda: names.silent.intersection(names.asked))
    process.terminate()
    assert process.wait(EXIT_S) == -signal.SIGTERM
