"""One member with a large cluster's Pods, which API servers list and watch again.

    python -m bench.relist [--pods 150000] [--rounds 5] [NAME[=COMMAND]...]

The servers are those of `bench.production`. RangeStream is measured on those that report 3.7.
"""

import argparse
import json
import os
import re
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from itertools import product
from pathlib import Path

from tests.support.certificates import Certificates
from tests.support.servers import Server, free_port, is_healthy
from tests.support.waiting import wait_until

from bench.arguments import SERVERS, between, run
from bench.loadgen import build, load
from bench.members import ALL, cpu_us, new_server
from bench.results import Figures
from bench.rounds import compare_together

STREAMS = "3 RangeStreams"
PHASES: dict[str, dict[str, object]] = {
    "creates": {"phase": "create", "clients": 48},
    "3 lists in pages of 10,000": {"phase": "list", "clients": 3, "limit": 10_000},
    "3 lists in pages of 500": {"phase": "list", "clients": 3, "limit": 500},
    "3 unpaged lists": {"phase": "list", "clients": 3},
    STREAMS: {"phase": "stream", "clients": 3},
    "3 watches from revision 1": {"phase": "watch", "clients": 3},
}
SAMPLE_S = 0.05
QUIET_S, SLOW_FSYNC_S = 3, 0.02


def wait_for_quiet_disk(directory: Path) -> None:
    """Wait until no fsync has been slow for `QUIET_S`.

    A VM's disk stalls after the previous phase has freed gigabytes of files or memory.
    """
    os.sync()
    slow_at_s = time.monotonic()

    def is_quiet() -> bool:
        nonlocal slow_at_s
        started_s = time.monotonic()
        os.pwrite(probe.fileno(), bytes(4096), 0)
        os.fdatasync(probe.fileno())
        if time.monotonic() - started_s > SLOW_FSYNC_S:
            slow_at_s = time.monotonic()
        return started_s - slow_at_s > QUIET_S

    with tempfile.TemporaryFile(dir=directory) as probe:
        wait_until(is_quiet, "the disk stays slow", timeout_s=300, interval_s=0.01)


def anonymous_mib(pids: list[int]) -> float:
    kib = 0
    for pid in pids:
        with suppress(OSError):  # a worker process has ended
            status = Path(f"/proc/{pid}/status").read_text()
            kib += sum(map(int, re.findall(r"RssAnon:\s+(\d+)", status)))
    return kib / 1024


def cpu_s(server: Server) -> tuple[float, float]:
    """Return the CPU time of the server, and that of the load generators that have ended."""
    times = os.times()
    return cpu_us(server)[ALL] / 1e6, times.children_user + times.children_system


def run_phase(server: Server, flags: dict[str, object]) -> Figures:
    peak_mib, before = 0.0, cpu_s(server)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(load, build(), "relist", server.target, **flags)
        while not running.done():
            wait([running], SAMPLE_S)
            peak_mib = max(peak_mib, anonymous_mib(server.pids()))
    report = running.result()
    after = cpu_s(server)
    return {
        "time, s": report["seconds"],
        "CPU, s": after[0] - before[0],
        "CPU of the load generator, s": after[1] - before[1],
        "peak anonymous memory, MiB": peak_mib,
        "renewal p50, ms": report["extra"]["renewal_p50_ms"],
        "longest renewal, ms": report["extra"]["renewal_max_ms"],
    }


@contextmanager
def member(command: str, certs: Certificates) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory:
        port = free_port()
        flags = [f"--cert-file={certs.peer.cert}", f"--key-file={certs.peer.key}"]
        flags += [f"--trusted-ca-file={certs.ca}", f"--listen-metrics-urls=http://127.0.0.1:{port}"]
        flags += ["--snapshot-count=10000", f"--quota-backend-bytes={8 * 2**30}"]
        server = new_server(command, directory, client_schemes=("https",), extra_flags=flags)
        server.start()
        try:
            wait_until(lambda: is_healthy(port), server.log_text)
            yield server
        finally:
            server.kill9()


def has_streams(server: Server) -> bool:
    with urllib.request.urlopen(f"{server.peer_url}/version", timeout=10) as response:
        return bool(json.load(response)["etcdserver"].startswith("3.7"))


def measure_round(
    commands: dict[str, str], certs: Certificates, chosen: argparse.Namespace
) -> dict[str, Figures]:
    """The servers take each phase in turn, so that the machine has little time to drift."""
    flags = {"cacert": certs.ca, "cert": certs.client.cert, "key": certs.client.key}
    found: dict[str, Figures] = {name: {} for name in commands}
    with ExitStack() as stack:
        servers = {name: stack.enter_context(member(one, certs)) for name, one in commands.items()}
        for (title, phase), (name, server) in product(PHASES.items(), servers.items()):
            if title != STREAMS or has_streams(server):
                wait_for_quiet_disk(server.data_dir.parent)
                figures = run_phase(server, phase | flags | {"total": chosen.pods})
                found[name] |= {f"{title}: {figure}": value for figure, value in figures.items()}
    return found


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.relist", description=__doc__)
    default = ["stock 3.6", "stock 3.7", f"compiled={SERVERS['compiled']} --emulated-version=3.7"]
    parser.add_argument("servers", nargs="*", default=default)
    parser.add_argument("--pods", type=between(1, 1_000_000), default=150_000)
    compare_together(parser, measure_round)


if __name__ == "__main__":
    run(main)
