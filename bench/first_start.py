"""The first start of a member, until /health reports healthy: time, CPU time and idle memory.

    python -m bench.first_start [--rounds 11] [NAME[=COMMAND]...]

The servers are those of `bench.production`, and take turns.
"""

from __future__ import annotations

import argparse
import tempfile
import time

from tests.servers import is_healthy
from tests.waiting import wait_until

from bench.arguments import ROUNDS, commands_of, run
from bench.production import Figures, Members, new_server, table

IDLE_S = 2


def measure(command: str) -> Figures:
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory:
        server = new_server(command, directory, env={"PYTHONDONTWRITEBYTECODE": ""})  # as installed
        started_s = time.monotonic()
        server.start()
        try:
            wait_until(lambda: is_healthy(server.client_port), server.log_text, interval_s=0.01)
            figures = {"time, ms": (time.monotonic() - started_s) * 1000}
            figures["CPU, ms"] = sum(Members([server], [], {}).thread_cpu_us().values()) / 1000
            time.sleep(IDLE_S)
            return figures | {"idle resident memory, MiB": server.memory_bytes() / 2**20}
        finally:
            server.kill9()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.first_start", description=__doc__)
    parser.add_argument("servers", nargs="*", default=["stock 3.6", "pure"])
    parser.add_argument("--rounds", type=ROUNDS, default=11)
    chosen = parser.parse_args()
    commands = commands_of(chosen.servers, parser)
    rounds = [
        {name: measure(command) for name, command in commands.items()}
        for _ in range(chosen.rounds + 1)
    ]
    print(table(rounds[1:], list(commands)))  # the first round fills the caches


if __name__ == "__main__":
    run(main)
