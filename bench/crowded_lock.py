"""The time to take a lock that has 10,000 other keys under its name.

    python -m bench.crowded_lock [--keys 10000] [NAME[=COMMAND]...]

The client must list those keys to skip them, so `get_prefix` of the same keys is the yardstick. The
lock should take at most twice as long. Each figure is the median of alternating calls.
"""

import argparse
import statistics
import time
from contextlib import ExitStack
from itertools import batched

from bench.arguments import between, commands_of, run
from bench.first_start import new_member, timed_start
from bench.results import Figures
from bench.rounds import add_round_flags, run_rounds
from kvorum import Etcd

CALLS = 15
TXN_OPS_MAX = 128
VALUE = "v" * 256


def measure(command: str, count: int) -> Figures:
    lists_s, locks_s = [], []
    with ExitStack() as stack:
        server = new_member(command, stack)
        timed_start(server)
        etcd = stack.enter_context(Etcd(server.target, timeout_s=60))
        for numbers in batched(range(count), TXN_OPS_MAX, strict=False):
            etcd.transaction(success=[etcd.transactions.put(f"jobs/{n}", VALUE) for n in numbers])
        for _ in range(CALLS):
            started_s = time.perf_counter()
            assert len(etcd.get_prefix("jobs/")) == count
            listed_s = time.perf_counter()
            with etcd.lock("jobs", timeout_s=0):
                locks_s.append(time.perf_counter() - listed_s)
            lists_s.append(listed_s - started_s)
    list_s, lock_s = statistics.median(lists_s), statistics.median(locks_s)
    return {"list, ms": list_s * 1000, "lock, ms": lock_s * 1000, "lock / list": lock_s / list_s}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.crowded_lock", description=__doc__)
    parser.add_argument(
        "servers", nargs="*", metavar="NAME[=COMMAND]", default=["stock 3.6", "pure"]
    )
    add_round_flags(parser, 3)
    parser.add_argument("--keys", type=between(1, 1_000_000), default=10_000)
    chosen = parser.parse_args()
    commands = commands_of(chosen.servers, parser)
    run_rounds(
        commands, chosen, lambda names: {n: measure(commands[n], chosen.keys) for n in names}
    )


if __name__ == "__main__":
    run(main)
