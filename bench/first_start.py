"""The first start of a member, until /health reports healthy: time, CPU time and idle memory.

    python -m bench.first_start [--puts 700000] [NAME[=COMMAND]...]

With `--puts`, also a restart after that many small puts and a clean stop. The servers are those of
`bench.production`, and take turns.
"""

import argparse
import tempfile
import time
from contextlib import ExitStack

from tests.support.servers import Server, is_healthy
from tests.support.waiting import wait_until

from bench.arguments import between, commands_of, run
from bench.loadgen import build, load
from bench.members import ALL, cpu_us, new_server
from bench.results import Figures
from bench.rounds import add_round_flags, run_rounds

IDLE_S = 2
KEYS, VALUE_BYTES = 300_000, 16


def new_member(command: str, stack: ExitStack) -> Server:
    directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-"))
    server = new_server(command, directory, env={"PYTHONDONTWRITEBYTECODE": ""})  # as installed
    stack.callback(lambda: server.process and server.kill9())
    return server


def timed_start(server: Server) -> Figures:
    started_s = time.monotonic()
    server.start()
    wait_until(lambda: is_healthy(server.client_port), server.log_text, interval_s=0.01)
    return {
        "time, ms": (time.monotonic() - started_s) * 1000,
        "CPU, ms": cpu_us(server)[ALL] / 1000,
    }


def fill(server: Server, puts: int) -> Server:
    timed_start(server)
    shape = {"key_space": KEYS, "value_size": VALUE_BYTES, "seconds": 3600}
    load(build(), "put", server.target, total=puts, clients=200, conns=4, warmup=0, **shape)
    server.terminate()
    return server


def measure(command: str, filled: Server | None) -> Figures:
    with ExitStack() as stack:
        server = new_member(command, stack)
        figures = timed_start(server)
        time.sleep(IDLE_S)
        figures["idle resident memory, MiB"] = server.memory_bytes() / 2**20
    if filled is not None:
        figures |= {f"restart: {name}": value for name, value in timed_start(filled).items()}
        figures["restart / first start"] = figures["restart: time, ms"] / figures["time, ms"]
        filled.terminate()
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.first_start", description=__doc__)
    parser.add_argument("servers", nargs="*", default=["stock 3.6", "pure"])
    add_round_flags(parser, 9)
    parser.add_argument("--puts", type=between(0, 10_000_000), default=0, help=f"on {KEYS} keys")
    chosen = parser.parse_args()
    commands = commands_of(chosen.servers, parser)
    with ExitStack() as stack:
        filled = {
            name: fill(new_member(command, stack), chosen.puts) if chosen.puts else None
            for name, command in commands.items()
        }

        def measure_round(names: list[str]) -> dict[str, Figures]:
            return {name: measure(commands[name], filled[name]) for name in names}

        measure_round(list(commands))  # fills the caches
        run_rounds(commands, chosen, measure_round)


if __name__ == "__main__":
    run(main)
