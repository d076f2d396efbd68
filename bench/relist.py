"""One member with a large cluster's Pods, which API servers list and watch again.

    python -m bench.relist [--pods 150000] [--rounds 5] [NAME[=COMMAND]...]

The servers are those of `bench.production`. RangeStream is measured on those that report 3.7.
"""

from __future__ import annotations

import argparse
import json
import re
import shlex
import sys
import tempfile
import urllib.request
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path

from tests.certificates import Certificates
from tests.servers import Server, free_port, is_healthy
from tests.waiting import wait_until

from bench.facts import machine_facts
from bench.loadgen import LoadError, build, load
from bench.production import SERVERS, Figures, table
from bench.secured import certificates

STREAMS = "3 RangeStreams"
PHASES: dict[str, dict[str, object]] = {
    "creates": {"phase": "create", "clients": 48},
    "3 lists in pages of 10,000": {"phase": "list", "clients": 3, "limit": 10_000},
    "6 lists in pages of 500": {"phase": "list", "clients": 6, "limit": 500},
    "3 unpaged lists": {"phase": "list", "clients": 3},
    STREAMS: {"phase": "stream", "clients": 3},
    "3 watches from revision 1": {"phase": "watch", "clients": 3},
}
SAMPLE_S = 0.05


def anonymous_mib(pids: list[int]) -> float:
    kib = 0
    for pid in pids:
        with suppress(OSError):  # a worker process has ended
            status = Path(f"/proc/{pid}/status").read_text()
            kib += sum(map(int, re.findall(r"RssAnon:\s+(\d+)", status)))
    return kib / 1024


def run_phase(program: Path, server: Server, flags: dict[str, object]) -> Figures:
    peak_mib = 0.0
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(load, program, "relist", server.target, **flags)
        while not running.done():
            wait([running], SAMPLE_S)
            peak_mib = max(peak_mib, anonymous_mib(server.pids()))
    report = running.result()
    return {
        "time, s": report["seconds"],
        "peak anonymous memory, MiB": peak_mib,
        "renewal p50, ms": report["extra"]["renewal_p50_ms"],
        "longest renewal, ms": report["extra"]["renewal_max_ms"],
    }


def measure(
    program: Path, command: str, certs: Certificates, chosen: argparse.Namespace
) -> Figures:
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory:
        port, figures = free_port(), {}
        flags = [f"--cert-file={certs.peer.cert}", f"--key-file={certs.peer.key}"]
        flags += [f"--trusted-ca-file={certs.ca}", f"--listen-metrics-urls=http://127.0.0.1:{port}"]
        server = Server(
            command=shlex.split(command),
            name="m1",
            data_dir=Path(directory, "data"),
            log_path=Path(directory, "log"),
            client_port=free_port(),
            peer_port=free_port(),
            client_schemes=("https",),
            extra_flags=[*flags, "--snapshot-count=10000", f"--quota-backend-bytes={8 * 2**30}"],
        )
        tls = {"cacert": certs.ca, "cert": certs.client.cert, "key": certs.client.key}
        server.start()
        try:
            wait_until(lambda: is_healthy(port), server.log_text)
            with urllib.request.urlopen(f"{server.peer_url}/version", timeout=10) as response:
                has_streams = json.load(response)["etcdserver"].startswith("3.7")
            for name, phase in PHASES.items():
                if has_streams or name != STREAMS:
                    found = run_phase(program, server, {**phase, **tls, "total": chosen.pods})
                    figures |= {f"{name}: {figure}": value for figure, value in found.items()}
        finally:
            server.kill9()
        return figures


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.relist", description=__doc__)
    default = ["stock 3.6", "stock 3.7", f"compiled={SERVERS['compiled']} --emulated-version=3.7"]
    parser.add_argument("servers", nargs="*", default=default)
    parser.add_argument("--pods", type=int, default=150_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--json", type=Path, help="write every round to this file")
    chosen = parser.parse_args()
    given = (server.partition("=") for server in chosen.servers)
    commands = {name: command or SERVERS[name] for name, _, command in given}
    names, rounds = list(commands), []
    try:
        program = build()
        with certificates(with_rsa=True) as certs:
            for count in range(chosen.rounds):
                print(f"round {count + 1}", file=sys.stderr, flush=True)
                order = names[::-1] if count % 2 else names
                rounds.append({n: measure(program, commands[n], certs, chosen) for n in order})
    except LoadError as error:
        sys.exit(str(error))
    print(table(rounds, names))
    if chosen.json:
        result = {"facts": machine_facts(), "pods": chosen.pods, "rounds": rounds}
        chosen.json.write_text(json.dumps(result, indent=1) + "\n")


if __name__ == "__main__":
    main()
