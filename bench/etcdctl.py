"""Run time of etcdctl beside stock 3.6's, against one stock member.

    python -m bench.etcdctl [ROUNDS]

The two programs alternate. It needs `make stock36`.
"""

from __future__ import annotations

import compileall
import os
import statistics
import subprocess
import sys
import time
from pathlib import Path

from tests.servers import start_server
from tests.stock import require_stock_36

import kvorum

LINES = ("get key", "put key value", "member list", "endpoint health", "del other")


def run_ms(command: list[str]) -> tuple[float, float]:
    """Return the wall time and the CPU time of a command."""
    started_s = time.perf_counter()
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    _, process.returncode, usage = os.wait4(process.pid, 0)
    if process.returncode:
        raise SystemExit(f"{' '.join(command)} failed")
    return (time.perf_counter() - started_s) * 1e3, (usage.ru_utime + usage.ru_stime) * 1e3


def main(rounds: int) -> None:
    compileall.compile_dir(Path(kvorum.__file__).parent, quiet=1)  # as pip does
    stock = require_stock_36()
    programs = str(Path(sys.executable).with_name("etcdctl")), str(stock.etcdctl)
    print("| ms, median | Kvorum | stock | ratio | Kvorum, CPU | stock, CPU | ratio |")
    print("| --- |" + " ---: |" * 6)
    with start_server(str(stock.etcd), extra_flags=["--unsafe-no-fsync"]) as server:
        for line in LINES:
            words = [f"--endpoints={server.target}", *line.split()]
            runs = [[run_ms([program, *words]) for program in programs] for _ in range(rounds)]
            cells = []
            for clock in (0, 1):
                own, other = (statistics.median(run[n][clock] for run in runs) for n in (0, 1))
                cells.append(f"{own:.0f} | {other:.0f} | {own / other:.1f}")
            print(f"| `{line}` | {' | '.join(cells)} |")


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 31)
