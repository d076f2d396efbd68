"""Age a cluster, and exit with 1 if a member or the backup service grows in the second half."""

import argparse
import os
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from operator import gt
from pathlib import Path
from time import monotonic, sleep

from tests.aging.churn import Churn
from tests.aging.members import (
    count_collections,
    count_index_saves,
    count_series,
    count_wal_segments,
    measure,
    start_members,
    start_service,
)
from tests.support.certificates import Certificates
from tests.support.servers import Server
from tests.support.waiting import wait_until

ROUNDS = 24
"""The members take turns to lead, so each has the same role at the end of both halves."""
CONNECTIONS = 50_000
WAL_SEGMENTS = 100
SAMPLE_INTERVAL_S = 0.03
SAMPLES_PER_SCRAPE = 100
GROWTH_LIMITS = {
    "anonymous MiB": 2,
    "sockets": 6,
    "other fds": 2,
    "threads": 3,
    "files": 2,
    "metric series": 4,
}
"""The growth that fails. Pools vary with the load, and a rare error adds a series once."""

Figures = dict[tuple[str, str], float]
"""By figure and member."""


def run_round(number: int, churn: Churn, members: list[Server]) -> None:
    saves = [(member, count_index_saves(member)) for member in members]
    churn.operate()
    with ThreadPoolExecutor() as pool:
        filled = pool.submit(churn.fill_wal, WAL_SEGMENTS * number // ROUNDS)
        while churn.counts["connections"] < CONNECTIONS * number // ROUNDS:
            churn.run_client()
        filled.result()
    wait_until(lambda: all(count_index_saves(member) > before for member, before in saves))


def measure_at_rest(churn: Churn, members: list[Server], service_pid: int) -> Figures:
    """Return each figure's minimum, up to the next collection, which releases freed memory."""
    churn.flush_raft_log()
    before = [count_collections(member) for member in members]
    figures: Figures = {("metric series", member.name): count_series(member) for member in members}

    def sample() -> bool:
        is_last = all(map(gt, map(count_collections, members), before, strict=True))
        # Any work, also a scrape, takes some of the released pages back, so look in between.
        for _ in range(SAMPLES_PER_SCRAPE):
            sleep(SAMPLE_INTERVAL_S)
            measured = {member.name: measure(member.pid, member.data_dir) for member in members}
            for name, values in (measured | {"backup": measure(service_pid)}).items():
                for figure, value in values.items():
                    key = figure, name
                    figures[key] = min(value, figures.get(key, value))
        return is_last

    wait_until(sample, "a member does not collect garbage", timeout_s=300)
    return dict(sorted(figures.items()))


def report_growth(middle: Figures, end: Figures) -> bool:
    """Print the figures, and return whether one has grown."""
    grown = [key for key in end if end[key] - middle[key] >= GROWTH_LIMITS[key[0]]]
    print(f"\n{'':23}{'middle':>10}{'end':>10}")
    for key in end:
        verdict = "  GROWS" if key in grown else ""
        print(f"{key[0]:16}{key[1]:7}{middle[key]:10.4g}{end[key]:10.4g}{verdict}")
    return bool(grown)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.aging", description=__doc__)
    parser.add_argument("etcd", nargs="?", default="kvorum", help="default: this source tree's")
    kind = parser.parse_args().etcd
    folder, start_s = Path(tempfile.mkdtemp(prefix="kvorum-aging-")), monotonic()
    print(f"Data and server logs, kept after a failure: {folder}")
    certificates, figures = Certificates(folder), []
    with start_members(kind, folder, certificates) as members, ExitStack() as stack:
        churn = Churn(members, certificates)
        churn.prepare()
        service = stack.enter_context(start_service(members, folder, certificates))
        for number in range(1, ROUNDS + 1):
            run_round(number, churn, members)
            print(f"round {number} of {ROUNDS}: {monotonic() - start_s:.0f} s", flush=True)
            if number in {ROUNDS // 2, ROUNDS}:
                assert service.poll() is None, "the backup service has exited"
                figures.append(measure_at_rest(churn, members, service.pid))
        counts = churn.counts
        counts["WAL segments per member"] = min(map(count_wal_segments, members))
        counts["index saves per member"] = min(map(count_index_saves, members))
    counts["seconds of CPU time"] = round(sum(os.times()[:4]))
    print("", *(f"{count:9,} {event}" for event, count in counts.items()), sep="\n")
    if report_growth(*figures):
        return 1
    assert counts["expired tokens"]
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
