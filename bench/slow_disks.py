"""Three members with slow disks, beside stock 3.6: failed puts, lost leases and late expiry.

    python -m bench.slow_disks [--fsync-ms 10 200] [--slow leader] [--servers kvorum]

Each row is one cluster with a round trip of 2 ms and default flags, and three turns of
`tests.support.realistic.slow_disks`: one for each member as the one that takes most of the writes.
The exit code is 1 if Kvorum has a kind of failure that stock does not have with the same disks.
"""

import argparse
import itertools
import math
import sys

from tests.support.cluster import start_cluster
from tests.support.realistic.slow_disks import Outcome, run_turns

SERVERS = ("stock3.6", "kvorum")
LATE_S = 3.0
"""Expiry is checked twice a second, and the revoke needs a few fsyncs."""
PATIENCE_S = 15.0
COLUMNS = (
    "fsync",
    "slow disks",
    "server",
    "puts",
    "failed",
    "longest put",
    "leases lost: leader",
    "follower",
    "expiry after TTL",
    "elections",
)


def measure(server: str, fsync_ms: int, slow: str, options: argparse.Namespace) -> Outcome:
    with start_cluster([server] * 3, realistic=True) as cluster:
        leader = cluster.wait_leader()
        for index, disk in enumerate(cluster.disks):
            disk.set_fsync_time(fsync_ms / 1000 if slow == "all" or index == leader else 0)
        return run_turns(
            cluster,
            busy=range(3),
            puts_per_s=options.puts_per_s,
            leases_at_leader=options.leases_at_leader,
            leases_at_follower=options.leases_at_follower,
            patience_s=PATIENCE_S,
        )


def figures_of(outcome: Outcome) -> list[object]:
    delay_s = outcome.expiry_delay_s
    return [
        outcome.puts,
        outcome.put_errors.total(),
        f"{outcome.longest_put_s:.2f} s",
        outcome.lost_at_leader,
        outcome.lost_at_follower,
        f"{delay_s:.1f} s" if delay_s < math.inf else f"over {PATIENCE_S:.0f} s",
        outcome.elections,
    ]


def failures_of(outcome: Outcome) -> set[str]:
    failures = {
        "failed puts": outcome.put_errors,
        "leases lost at the leader": outcome.lost_at_leader,
        "leases lost at a follower": outcome.lost_at_follower,
        "late expiry": outcome.expiry_delay_s > LATE_S,
    }
    return {name for name, has_failed in failures.items() if has_failed}


def print_row(*cells: object) -> None:
    widths = (max(len(column), 8) for column in COLUMNS)
    texts = (str(cell).rjust(width) for cell, width in zip(cells, widths, strict=True))
    print(f"| {' | '.join(texts)} |", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--fsync-ms", type=int, nargs="+", default=(2, 10, 50, 200))
    parser.add_argument("--slow", nargs="+", choices=("all", "leader"), default=("all", "leader"))
    parser.add_argument("--servers", nargs="+", choices=SERVERS, default=SERVERS)
    parser.add_argument("--puts-per-s", type=float, default=500)
    parser.add_argument("--leases-at-leader", type=int, default=3000)
    parser.add_argument("--leases-at-follower", type=int, default=500)
    options = parser.parse_args()
    print_row(*COLUMNS)
    print_row(*["---:"] * len(COLUMNS))
    regressions = []
    for fsync_ms, slow in itertools.product(options.fsync_ms, options.slow):
        failures = {server: set[str]() for server in SERVERS}
        for server in options.servers:
            outcome = measure(server, fsync_ms, slow, options)
            failures[server] = failures_of(outcome)
            print_row(f"{fsync_ms} ms", slow, server, *figures_of(outcome))
        for name in sorted(failures["kvorum"] - failures["stock3.6"]):
            regressions.append(f"{fsync_ms} ms, {slow}: only Kvorum has {name}")
    print(*regressions, sep="\n")
    return 1 if regressions else 0


if __name__ == "__main__":
    sys.exit(main())
