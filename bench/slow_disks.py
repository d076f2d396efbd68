"""Three members with slow disks, beside stock 3.6: failed puts, lost leases and late expiry.

    python -m bench.slow_disks [--fsync-ms 10 200] [--slow leader] [--servers kvorum]

Each row is one cluster with a round trip of 2 ms and default flags, and three turns of
`tests.realistic.slow_disks`: one for each member as the one that takes most of the writes.
The exit code is 1 if Kvorum has a kind of failure that stock does not have with the same disks.
"""

from __future__ import annotations

import argparse
import itertools
import math
import sys

from tests.cluster import start_cluster
from tests.realistic.slow_disks import Outcome, run_turn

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


def run_turns(server: str, fsync_ms: int, slow: str, options: argparse.Namespace) -> list[Outcome]:
    with start_cluster([server] * 3, realistic=True) as cluster:
        leader = cluster.wait_leader()
        for index, disk in enumerate(cluster.disks):
            disk.set_fsync_time(fsync_ms / 1000 if slow == "all" or index == leader else 0)
        outcomes = []
        for busy in range(3):
            cluster.move_leader(leader)  # in case of an election during the last turn
            outcome = run_turn(
                cluster,
                busy,
                puts_per_s=options.puts_per_s,
                leases_at_leader=options.leases_at_leader,
                leases_at_follower=options.leases_at_follower,
                patience_s=PATIENCE_S,
            )
            outcomes.append(outcome)
        return outcomes


def summarize(outcomes: list[Outcome]) -> tuple[list[object], set[str]]:
    """Return the figures of a row, and its kinds of failure."""
    failed = sum(turn.put_errors.total() for turn in outcomes)
    lost_at_leader = sum(turn.lost_at_leader for turn in outcomes)
    lost_at_follower = sum(turn.lost_at_follower for turn in outcomes)
    delay_s = max(turn.expiry_delay_s for turn in outcomes)
    figures = [
        sum(turn.puts for turn in outcomes),
        failed,
        f"{max(turn.longest_put_s for turn in outcomes):.2f} s",
        lost_at_leader,
        lost_at_follower,
        f"{delay_s:.1f} s" if delay_s < math.inf else f"over {PATIENCE_S:.0f} s",
        sum(turn.elections for turn in outcomes),
    ]
    failures = {
        "failed puts": failed,
        "leases lost at the leader": lost_at_leader,
        "leases lost at a follower": lost_at_follower,
        "late expiry": delay_s > LATE_S,
    }
    return figures, {name for name, count in failures.items() if count}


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
            figures, failures[server] = summarize(run_turns(server, fsync_ms, slow, options))
            print_row(f"{fsync_ms} ms", slow, server, *figures)
        for name in sorted(failures["kvorum"] - failures["stock3.6"]):
            regressions.append(f"{fsync_ms} ms, {slow}: only Kvorum has {name}")
    print(*regressions, sep="\n")
    return 1 if regressions else 0


if __name__ == "__main__":
    sys.exit(main())
