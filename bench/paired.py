"""Two builds against each other on three members: `python -m bench.paired BEFORE AFTER`.

Each argument is an `etcd` program. Both clusters run at once and take short loads in turn, so that
the machine's drift cancels out. That resolves differences of a few percent.
"""

import argparse
import os
import statistics
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from unittest import mock

from tests.support.cluster import Cluster, start_cluster

from bench.loadgen import build, load
from bench.scale import processor_s

FLAGS = ("--quota-backend-bytes=8589934592", "--snapshot-count=100000")
JOBS = ("put", "txn", "range")
KEYS = 10_000
REQUESTS = 10_000


def measure(program: Path, cluster: Cluster, job: str, number: int) -> dict[str, float]:
    """Run one load: requests per second, and the members' CPU time."""
    flags = {"prefix": f"txn{number}/"} if job == "txn" else {"prefix": "k/", "key_space": KEYS}
    before_s = sum(map(processor_s, cluster.members))
    targets = ",".join(cluster.targets)
    report = load(program, job, targets, clients=100, conns=12, total=REQUESTS, warmup=0, **flags)
    cpu_s = sum(map(processor_s, cluster.members)) - before_s
    return {"requests/s": report["per_second"], "CPU time": cpu_s}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.paired", description=__doc__)
    parser.add_argument("before")
    parser.add_argument("after")
    parser.add_argument("--starts", type=int, default=4, help="of both clusters")
    parser.add_argument("--rounds", type=int, default=6, help="for each start")
    chosen = parser.parse_args()
    program = build()
    ratios: dict[tuple[str, str], list[float]] = defaultdict(list)
    for _ in range(chosen.starts):
        with ExitStack() as stack:
            clusters = []
            for command in (chosen.before, chosen.after):
                with mock.patch.dict(os.environ, KVORUM_TEST_SERVER=command):
                    clusters.append(stack.enter_context(start_cluster(flags=FLAGS)))
                target = clusters[-1].targets[0]
                load(program, "fill", target, prefix="k/", keys=KEYS, revisions=1, clients=100)
            for number in range(chosen.rounds):
                for job in JOBS:
                    order = (1, 0) if number % 2 else (0, 1)
                    sides = {side: measure(program, clusters[side], job, number) for side in order}
                    for figure, before in sides[0].items():
                        ratios[job, figure].append(sides[1][figure] / before)
    for (job, figure), values in ratios.items():
        error = statistics.stdev(values) / len(values) ** 0.5
        mean = statistics.geometric_mean(values)
        print(f"{job:<6}{figure:<11} after / before {mean:.3f}, standard error {error:.3f}")


if __name__ == "__main__":
    main()
