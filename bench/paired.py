"""Two builds as the followers of one cluster: `python -m bench.paired BEFORE AFTER`.

Each argument is an `etcd` command. The followers do the same work at the same time, so the
machine's drift cancels out, and a difference of a few percent in their CPU time shows. A slower
follower gets larger batches, which understates a large difference. For a change to the leader, or
to latency, use `bench.production`.
"""

import argparse
import statistics
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from bench.arguments import ROUNDS, between, commands_of, run
from bench.loadgen import build, load
from bench.members import Members, cpu_us, on_disk, starting
from bench.production import Load, add_load_flags, send
from bench.ratios import median_ratio
from bench.rounds import add_disk_flag
from bench.secured import certificates

WARM_UP_S = 0.5
LIST_KEYS, PAGE_KEYS = 10_000, 500

Costs = list[dict[str, float]]
"""For each follower, the CPU time per request of its threads, in µs."""


def costs_of(members: Members, work: Callable[[], int]) -> Costs:
    """Run `work`, which returns its number of requests."""
    followers = members.servers[1:]
    before = list(map(cpu_us, followers))
    requests = work()
    spent = map(Counter.__sub__, map(cpu_us, followers), before, strict=True)
    return [{thread: us / requests for thread, us in own.items()} for own in spent]


def under_kubernetes(members: Members, chosen: argparse.Namespace) -> Costs:
    send(members, chosen.load, WARM_UP_S)
    return costs_of(members, lambda: send(members, chosen.load, chosen.seconds)["requests"])


def under_lists(members: Members, chosen: argparse.Namespace) -> Costs:
    flags = members.client_flags | {"prefix": "list/"}
    fill = {"keys": LIST_KEYS, "revisions": 1, "value_size": chosen.lists, "clients": 100}
    load(build(), "fill", members.servers[0].target, **fill, **flags)

    def walk(pages: int) -> int:
        job = partial(load, build(), "list", mode="walk", limit=PAGE_KEYS, total=pages, **flags)
        with ThreadPoolExecutor() as threads:
            list(threads.map(job, [server.target for server in members.servers[1:]]))
        return pages

    walk(LIST_KEYS // PAGE_KEYS)
    return costs_of(members, partial(walk, chosen.pages))


def show(rounds: list[Costs]) -> None:
    print(f"{'CPU per request, µs':<20}{'before':>9}{'after':>9}  after / before (95% CI)")
    for thread in rounds[0][0]:
        if not all(thread in own for one in rounds for own in one):
            continue
        before, after = ([own[thread] for own in side] for side in zip(*rounds, strict=True))
        ratios = [new / old for old, new in zip(before, after, strict=True)]
        ratio = median_ratio(ratios)
        interval = f" ({ratio.low:.3f} to {ratio.high:.3f})" if ratio else ""
        medians = f"{statistics.median(before):9.1f}{statistics.median(after):9.1f}"
        print(f"{thread:<20}{medians}  {statistics.median(ratios):.3f}{interval}")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.paired", description=__doc__)
    add = parser.add_argument
    add("before")
    add("after")
    add("--leader", metavar="COMMAND", help="(default: BEFORE)")
    add("--load", type=Load.parse, default="96", help=f"{Load.SYNTAX} (default: %(default)s)")
    about = f"instead, list pages of {PAGE_KEYS} keys with values of this size"
    add("--lists", type=between(1, 100_000), metavar="BYTES", help=about)
    add("--pages", type=between(1, 100_000), default=400, help="in a round of --lists")
    add("--rounds", type=ROUNDS, default=10, help="each on a new cluster (default: %(default)s)")
    add_load_flags(parser, seconds=3, round_trip_ms=0)
    add_disk_flag(parser, 2)
    chosen = parser.parse_args()
    given = {"leader": chosen.leader or chosen.before, "before": chosen.before}
    named = commands_of([*map("=".join, given.items()), f"after={chosen.after}"], parser)
    measure, rounds = under_lists if chosen.lists else under_kubernetes, []
    with certificates(with_rsa=True) as certs, tempfile.TemporaryDirectory() as folder:
        leader, *followers = (on_disk(one, chosen.fsync_ms, folder) for one in named.values())
        for count in range(chosen.rounds):
            print(f"round {count + 1}", file=sys.stderr, flush=True)
            # The followers' clients have different seeds, so the builds change places.
            order = -1 if count % 2 else 1
            with starting([leader, *followers[::order]], certs, chosen.round_trip_ms) as members:
                members.wait_healthy()
                members.let_first_lead()
                rounds.append(measure(members, chosen)[::order])
    show(rounds)


if __name__ == "__main__":
    run(main)
