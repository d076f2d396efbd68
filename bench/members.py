"""The members that the benchmarks start, and the CPU time that they take."""

import contextlib
import json
import shlex
import subprocess
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.certificates import Certificates
from tests.support.servers import Server, free_port, is_healthy
from tests.support.slow_disk import SlowDisk
from tests.support.waiting import wait_until

from bench.arguments import ROOT
from bench.loadgen import Link, build, relay

ETCDCTL = ROOT / ".stock/3.6/bin/etcdctl"
ALL, LOOP, WAL, COMMIT = "all threads", "event loop", "WAL thread", "commit thread"


@dataclass(frozen=True, slots=True)
class Members:
    """A running cluster, and the TLS flags of its clients."""

    servers: list[Server]
    metrics_ports: list[int]
    client_flags: dict[str, object]
    links: list[Link]

    @property
    def targets(self) -> str:
        return ",".join(server.target for server in self.servers)

    def metric(self, index: int, name: str) -> float:
        url = f"http://127.0.0.1:{self.metrics_ports[index]}/metrics"
        with urllib.request.urlopen(url, timeout=10) as response:
            lines = response.read().decode().splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))

    def leader(self) -> int:
        return next(n for n in range(3) if self.metric(n, "etcd_server_is_leader"))

    def wait_healthy(self) -> None:
        wait_until(lambda: all(map(is_healthy, self.metrics_ports)), "not healthy", timeout_s=60)

    def let_first_lead(self) -> None:
        if leader := self.leader():
            (status,) = json.loads(self._etcdctl(0, "endpoint", "status", "--write-out=json"))
            self._etcdctl(leader, "move-leader", f"{status['Status']['header']['member_id']:x}")
            wait_until(lambda: self.metric(0, "etcd_server_is_leader"), "no leadership transfer")

    def _etcdctl(self, index: int, *words: str) -> bytes:
        flags = [f"--{name}={value}" for name, value in self.client_flags.items()]
        endpoint = f"--endpoints={self.servers[index].secure_url}"
        return subprocess.check_output([ETCDCTL, endpoint, *flags, *words])


def cpu_us(server: Server) -> Counter[str]:
    """Return the CPU time of a member with its children, and that of Kvorum's chief threads."""
    spent: Counter[str] = Counter()
    for pid in server.pids():
        # This is the clock of clock_getcpuclockid(3), which also counts threads that have ended.
        with contextlib.suppress(OSError):
            spent[ALL] += time.clock_gettime_ns(~pid << 3 | 2) // 1000
    for thread in Path(f"/proc/{server.pid}/task").iterdir():
        with contextlib.suppress(OSError):
            name = (thread / "comm").read_text().split()[0]
            is_main = thread.name == str(server.pid)
            if role := LOOP if is_main else {"wal": WAL, "commit": COMMIT}.get(name):
                spent[role] += int((thread / "schedstat").read_text().split()[0]) // 1000
    return spent if WAL in spent else Counter({ALL: spent[ALL]})  # Go moves work between threads


def on_disk(command: str, fsync_ms: float, folder: str) -> str:
    """Return the command that runs `command` on the disk of `--fsync-ms`."""
    if not fsync_ms:
        return command
    return f"{shlex.join(SlowDisk(Path(folder, 'fsync'), fsync_ms / 1000).command())} {command}"


def new_server(command: str, folder: str, name: str = "m1", **fields: Any) -> Server:
    """Return a member on free ports, not yet started."""
    return Server(
        command=shlex.split(command),
        name=name,
        data_dir=Path(folder, name),
        log_path=Path(folder, f"{name}.log"),
        client_port=free_port(),
        peer_port=free_port(),
        **fields,
    )


@contextmanager
def starting(
    commands: Sequence[str], certs: Certificates, round_trip_ms: float
) -> Iterator[Members]:
    """Start a cluster with mTLS and a member for each command, and do not wait for it."""
    flags = ["--snapshot-count=10000"]
    for side in ("", "peer-"):
        flags += [f"--{side}cert-file={certs.peer.cert}", f"--{side}key-file={certs.peer.key}"]
        flags += [f"--{side}trusted-ca-file={certs.ca}", f"--{side}client-cert-auth"]
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder, ExitStack() as stack:
        servers = [
            new_server(command, folder, f"m{n}", client_schemes=("https",), peer_scheme="https")
            for n, command in enumerate(commands, 1)
        ]
        ports = [free_port() for _ in servers]
        links = []
        urls = {server.name: server.peer_url for server in servers}
        for server in servers if round_trip_ms else ():
            port, target = free_port(), f"127.0.0.1:{server.peer_port}"
            links.append(stack.enter_context(relay(build(), port, target, round_trip_ms)))
            urls[server.name] = f"https://127.0.0.1:{port}"
        flags.append("--initial-cluster=" + ",".join(map("=".join, urls.items())))
        for server, port in zip(servers, ports, strict=True):
            server.extra_flags = [
                *flags,
                f"--listen-metrics-urls=http://127.0.0.1:{port}",
                f"--initial-advertise-peer-urls={urls[server.name]}",
            ]
            server.start()
            stack.callback(server.kill9)
        tls = {"cacert": certs.ca, "cert": certs.client.cert, "key": certs.client.key}
        yield Members(servers, ports, {**tls}, links)


@contextmanager
def three_members(command: str, certs: Certificates, round_trip_ms: float) -> Iterator[Members]:
    with starting([command] * 3, certs, round_trip_ms) as members:
        members.wait_healthy()
        yield members
