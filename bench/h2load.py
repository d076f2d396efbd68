"""One gRPC request, posted again and again by the C program `h2load`.

The load generator in Go takes as much of the machine as the servers do. This one takes a quarter of
it, so what is measured is the server. It sends the same bytes each time: one key.

The first figure is the processor time of the server's busiest thread for each request. Where there
are cores enough it is what bounds the server: 1,000,000 µs through it are its requests a second.
(Go moves work between threads, so with stock it says little.)
"""

import os
import re
import shutil
import subprocess
import tempfile
import urllib.request
from pathlib import Path
from typing import Final

from tests.support.servers import Server

from bench.loadgen import LoadError

PROGRAM: Final = "h2load"
CONNECTIONS, STREAMS = 10, 100
DEADLINE_S: Final = 300
HEADERS: Final = (
    "content-type: application/grpc",
    "te: trailers",
    "user-agent: grpc-go/1.59.0",
    "grpc-timeout: 9999999u",
)
"""As Go's client sends them."""

_PER_SECOND = re.compile(r"^finished in .*?, ([\d.]+) req/s", re.MULTILINE)
_US_PER_TICK: Final = 1_000_000 / os.sysconf("SC_CLK_TCK")


def check_installed() -> None:
    """Raises LoadError where there is no h2load."""
    if shutil.which(PROGRAM) is None:
        text = "--server needs `h2load` on the PATH: install Debian's package nghttp2-client"
        raise LoadError(text)


def post(server: Server, method: str, message: bytes, requests: int) -> dict[str, float]:
    """Post `message` to a method of etcdserverpb.KV so many times.

    Returns:
        `busiest` and `processor`: µs of the busiest thread and of all threads for each request;
        `throughput`: requests a second.

    Raises:
        LoadError: it did not run, or not every call ended well.
    """
    with tempfile.NamedTemporaryFile() as body:
        body.write(b"\0" + len(message).to_bytes(4, "big") + message)
        body.flush()
        command = [PROGRAM, f"-c{CONNECTIONS}", f"-m{STREAMS}", "-t1", f"-d{body.name}"]
        command += [f"-H{header}" for header in HEADERS]
        url = f"{server.client_url}/etcdserverpb.KV/{method}"
        _run([*command, f"-n{max(requests // 20, CONNECTIONS)}", url])  # warm-up
        done, before = _ended_well(server, method), _thread_ticks(server.pid)
        printed = _run([*command, f"-n{requests}", url])
        after, done = _thread_ticks(server.pid), _ended_well(server, method) - done
    if done != requests:
        raise LoadError(f"{method}: {requests - done} of {requests} calls did not end well")
    per_second = _PER_SECOND.search(printed)
    if per_second is None:
        raise LoadError(f"{PROGRAM} printed no rate:\n{printed}")
    spent = [ticks - before.get(thread, 0) for thread, ticks in after.items()]
    return {
        "busiest": max(spent) * _US_PER_TICK / requests,
        "processor": sum(spent) * _US_PER_TICK / requests,
        "throughput": float(per_second[1]),
    }


def _run(command: list[str]) -> str:
    ran = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    if ran.returncode != 0:
        raise LoadError(f"{PROGRAM} ended with {ran.returncode}: {ran.stderr.strip()}")
    return ran.stdout


def _thread_ticks(pid: int) -> dict[str, int]:
    """Processor time of each thread so far, user and system."""
    ticks = {}
    for stat in Path(f"/proc/{pid}/task").glob("*/stat"):
        fields = stat.read_text().rpartition(")")[2].split()  # behind the name, which may be odd
        ticks[stat.parent.name] = int(fields[11]) + int(fields[12])
    return ticks


def _ended_well(server: Server, method: str) -> int:
    """Calls of a method that the server has answered with OK: a refusal is an HTTP 200 too."""
    with urllib.request.urlopen(f"{server.client_url}/metrics", timeout=10) as answer:
        lines = answer.read().decode().splitlines()
    for line in lines:
        if (
            line.startswith("grpc_server_handled_total{")
            and 'grpc_code="OK"' in line
            and f'grpc_method="{method}"' in line
            and 'grpc_service="etcdserverpb.KV"' in line
        ):
            return int(float(line.rpartition(" ")[2]))
    return 0
