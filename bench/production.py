"""Three members with mTLS under the load of three API servers: `python -m bench.production`.

The servers alternate, each round on new directories.
"""

import argparse
import json
import operator
import os
import shlex
import statistics
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.certificates import Certificates
from tests.support.servers import Server, free_port, is_healthy
from tests.support.slow_disk import SlowDisk
from tests.support.waiting import wait_until

from bench.arguments import DELAY_MS, SERVERS, between, commands_of, run
from bench.loadgen import Link, LoadError, build, load, relay, start_beside
from bench.results import Figures
from bench.rounds import add_round_flags, run_rounds
from bench.secured import certificates

RATES = {"100 requests/s": 100, "500 requests/s": 500, "saturated": 0}
WORKERS = 96
FAILOVER = "failover: longest call, ms"


@dataclass(frozen=True, slots=True)
class Members:
    """A running cluster, and the flags of its clients."""

    servers: list[Server]
    metrics_ports: list[int]
    client_flags: dict[str, object]
    links: list[Link]

    def metric(self, index: int, name: str) -> float:
        url = f"http://127.0.0.1:{self.metrics_ports[index]}/metrics"
        with urllib.request.urlopen(url, timeout=10) as response:
            lines = response.read().decode().splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))

    def leader(self) -> int:
        return next(n for n in range(3) if self.metric(n, "etcd_server_is_leader"))

    def thread_cpu_us(self) -> dict[Path, float]:
        """The CPU time of every thread, including those of child processes."""
        pids = [pid for server in self.servers for pid in server.pids()]
        files = [file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat")]
        return {file: int(file.read_text().split()[0]) / 1000 for file in files}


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
def three_members(
    program: Path, command: str, certs: Certificates, round_trip_ms: float
) -> Iterator[Members]:
    flags = ["--snapshot-count=10000"]
    for side in ("", "peer-"):
        flags += [f"--{side}cert-file={certs.peer.cert}", f"--{side}key-file={certs.peer.key}"]
        flags += [f"--{side}trusted-ca-file={certs.ca}", f"--{side}client-cert-auth"]
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder, ExitStack() as relays:
        servers = [
            new_server(command, folder, name, client_schemes=("https",), peer_scheme="https")
            for name in ("m1", "m2", "m3")
        ]
        ports = [free_port() for _ in servers]
        links = []
        urls = {server.name: server.peer_url for server in servers}
        for server in servers if round_trip_ms else ():
            port, target = free_port(), f"127.0.0.1:{server.peer_port}"
            links.append(relays.enter_context(relay(program, port, target, round_trip_ms)))
            urls[server.name] = f"https://127.0.0.1:{port}"
        flags.append("--initial-cluster=" + ",".join(map("=".join, urls.items())))
        try:
            for server, port in zip(servers, ports, strict=True):
                server.extra_flags = [
                    *flags,
                    f"--listen-metrics-urls=http://127.0.0.1:{port}",
                    f"--initial-advertise-peer-urls={urls[server.name]}",
                ]
                server.start()
            wait_until(lambda: all(map(is_healthy, ports)), f"{command}: not healthy", timeout_s=60)
            tls = {"cacert": certs.ca, "cert": certs.client.cert, "key": certs.client.key}
            yield Members(servers, ports, {**tls, "clients": WORKERS}, links)
        finally:
            for server in servers:
                if server.process is not None:
                    server.kill9()


def under_load(program: Path, members: Members, rate: int, seconds: float) -> Figures:
    targets = ",".join(server.target for server in members.servers)
    before, times_before = members.thread_cpu_us(), os.times()
    report = load(
        program, "kubernetes", targets, rate=rate, seconds=seconds, **members.client_flags
    )
    after = members.thread_cpu_us()
    # The load generator is the only child process that has exited meanwhile.
    _, _, user_s, system_s, elapsed_s = map(operator.sub, os.times(), times_before, strict=True)
    extra = report["extra"]
    if extra["events_missing"]:
        raise LoadError(f"{extra['events_missing']:.0f} watch events were not delivered")
    spent = {file: (us - before.get(file, 0)) / report["requests"] for file, us in after.items()}
    by_member = [
        sum(us for file, us in spent.items() if int(file.parts[2]) in pids)
        for pids in (server.pids() for server in members.servers)
    ]
    figures = {
        "requests/s": report["per_second"],
        "CPU per request, µs": sum(spent.values()),
        "CPU of the busiest member, µs": max(by_member),
        "CPU of the busiest thread, µs": max(spent.values()),
        "cores that the members take": sum(spent.values()) * report["per_second"] / 1e6,
        "cores that the load generator takes": (user_s + system_s) / elapsed_s,
        "resident memory, MiB": statistics.mean(s.memory_bytes() for s in members.servers) / 2**20,
    }
    for name in ("write_p50", "write_p99", "read_p50", "read_p99", "event_p99"):
        figures[f"{name.replace('_', ' ')}, ms"] = extra[f"{name}_ms"]
    leader = members.leader()
    for quantile in ("p50", "p99"):
        at_member = [extra[f"write_at_{index}_{quantile}_ms"] for index in range(3)]
        figures[f"write {quantile} at the leader, ms"] = at_member.pop(leader)
        figures[f"write {quantile} at the slower follower, ms"] = max(at_member)
    return figures | {"longest request, ms": extra["longest_ms"]}


def failover(program: Path, members: Members) -> float:
    """Kill the leader while the followers get 500 requests/s. Returns the longest call, in ms."""
    leader = members.leader()
    followers = [server for n, server in enumerate(members.servers) if n != leader]
    targets = ",".join(server.target for server in followers)
    with start_beside(
        program, "kubernetes", targets, rate=500, seconds=2, **members.client_flags
    ) as running:
        time.sleep(1)
        members.servers[leader].kill9()
        output, errors = running.communicate()
    if not output:
        raise LoadError(errors)
    return float(json.loads(output)["extra"]["longest_ms"])


def measure(
    program: Path, command: str, certs: Certificates, chosen: argparse.Namespace
) -> Figures:
    figures = {}
    with three_members(program, command, certs, chosen.round_trip_ms) as members:
        for name, rate in RATES.items():
            found = under_load(program, members, rate, chosen.seconds)
            figures |= {f"{name}: {figure}": value for figure, value in found.items()}
        if chosen.failover:
            figures[FAILOVER] = failover(program, members)
    return figures


def add_disk_flag(parser: argparse.ArgumentParser, default_ms: float) -> None:
    parser.add_argument(
        "--fsync-ms",
        type=DELAY_MS,
        default=default_ms,
        help="simulate a disk whose fsync takes this long; 0: the real disk (default: %(default)s)",
    )


def add_network_flag(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--round-trip-ms", type=DELAY_MS, default=2, help="between members (default: %(default)s)"
    )


def on_disk(command: str, fsync_ms: float, folder: str) -> str:
    """Return the command that runs `command` on the disk of `--fsync-ms`."""
    if not fsync_ms:
        return command
    return f"{shlex.join(SlowDisk(Path(folder, 'fsync'), fsync_ms / 1000).command())} {command}"


def compare(
    parser: argparse.ArgumentParser,
    measure_one: Callable[[Path, str, Certificates, argparse.Namespace], Figures],
    fsync_ms: float = 0,
) -> None:
    """Measure the chosen servers in alternating rounds, and print the table."""
    add_disk_flag(parser, fsync_ms)
    add_round_flags(parser)
    chosen = parser.parse_args()
    commands = commands_of(chosen.servers, parser)
    program = build()
    with certificates(with_rsa=True) as certs, tempfile.TemporaryDirectory() as folder:
        slowed = {name: on_disk(commands[name], chosen.fsync_ms, folder) for name in commands}

        def measure_round(names: list[str]) -> dict[str, Figures]:
            return {name: measure_one(program, slowed[name], certs, chosen) for name in names}

        run_rounds(commands, chosen, measure_round)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.production", description=__doc__)
    parser.add_argument("servers", nargs="*", metavar="NAME[=COMMAND]", default=list(SERVERS))
    parser.add_argument("--seconds", type=between(0.5, 600.0), default=4, help="of each load")
    parser.add_argument("--failover", action=argparse.BooleanOptionalAction, default=True)
    add_network_flag(parser)
    compare(parser, measure, fsync_ms=2)


if __name__ == "__main__":
    run(main)
