"""Run Kvorum and stock etcd 3.5 alternately and print their ratios: `python -m bench.run`."""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path

from tests.servers import ServerError, server_command, start_server, under_test_is_stock

from bench import h2load
from bench.facts import machine_facts, server_version
from bench.hotspots import profile_job
from bench.jobs import (
    FULL,
    JOBS,
    JOBS_BY_NAME,
    QUICK,
    SERVER_ALONE,
    SERVER_JOBS,
    Job,
    Run,
    Sizes,
    batches,
)
from bench.loadgen import LoadError, build
from bench.report import plain_table, write
from bench.results import KVORUM, STOCK, Results, number
from bench.secured import Sides, secured
from kvorum.server.api.metrics import IS_COMPILED

RESULTS = Path(__file__).parent / "results"
READY_DEADLINE_S = 60.0

# Both servers get the same. The quota holds the filled store of either; snapshots are as rare as in
# stock 3.5 by default.
FLAGS = ("--quota-backend-bytes=8589934592", "--snapshot-count=100000")


def measure_batch(
    batch: Sequence[Job],
    side: str,
    kind: str,
    program: Path,
    sizes: Sizes,
    results: Results,
    round_number: int,
    sides: Sides,
) -> str:
    """Run the jobs of one batch on one fresh server of `kind`; returns its version."""
    with start_server(
        kind,
        client_schemes=sides.schemes,
        extra_flags=[*FLAGS, *sides.server_flags],
        deadline_s=READY_DEADLINE_S,
    ) as server:
        version = server_version(server)
        run = Run(program, server, sizes, dict(sides.client_flags))
        for job in batch:
            figures = job.measure(run)
            results.add(job.name, round_number, side, figures)
            shown = ", ".join(f"{name} {number(value)}" for name, value in figures.items())
            print(f"round {round_number}  {job.name:<10} {side:<6}  {shown}", flush=True)
    return version


def measure(
    names: list[str], rounds: int, program: Path, sizes: Sizes, sides: Sides, stock: str
) -> tuple[Results, dict[str, str]]:
    """All rounds of all jobs, A B A B. A side that fails is reported and the run goes on."""
    results = Results()
    versions: dict[str, str] = {}
    for batch in batches(names):
        for round_number in range(1, rounds + 1):
            for side, kind in ((STOCK, stock), (KVORUM, KVORUM)):
                try:
                    version = measure_batch(
                        batch, side, kind, program, sizes, results, round_number, sides
                    )
                    versions[side] = version
                except (LoadError, ServerError) as error:
                    what = "+".join(job.name for job in batch)
                    failure = f"{what}, round {round_number}, {side}: {error}"
                    results.failures.append(failure.splitlines()[0])
                    print(f"FAILED  {failure}", file=sys.stderr, flush=True)
    return results, versions


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    listing = "\n".join(f"  {job.name:<10} {job.about}" for job in JOBS)
    parser = argparse.ArgumentParser(
        prog="python -m bench.run",
        description=__doc__,
        epilog=f"jobs:\n{listing}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--jobs", default="", help="comma list; default: all")
    parser.add_argument("--rounds", type=int, help="rounds of stock, Kvorum; default 3, quick 1")
    parser.add_argument("--quick", action="store_true", help="a fraction of the load")
    parser.add_argument("--out", type=Path, default=RESULTS, help="folder of the result files")
    parser.add_argument("--no-write", action="store_true", help="print the table, write no files")
    parser.add_argument(
        "--tls", action="store_true", help="both servers and all clients with certificates"
    )
    parser.add_argument("--rsa", action="store_true", help="as --tls, with keys of RSA 2048")
    parser.add_argument("--stock", default=STOCK, metavar="ETCD", help="another etcd than 3.5")
    parser.add_argument(
        "--profile",
        action="store_true",
        help="no comparison: run the jobs on Kvorum alone under py-spy, print where the time goes",
    )
    parser.add_argument(
        "--server",
        action="store_true",
        help="the servers' own time per request under h2load (nghttp2-client), and a large store",
    )
    chosen = parser.parse_args(arguments)
    chosen.tls |= chosen.rsa
    if chosen.stock != STOCK and not shutil.which(chosen.stock):
        parser.error(f"--stock: {chosen.stock} is no program; `make stock36` builds one")
    if chosen.server and chosen.tls:
        parser.error("--server and --tls exclude each other: that load has no certificate")
    usual = [
        job.name for job in JOBS if job.name not in SERVER_ALONE and (chosen.tls or not job.is_tls)
    ]
    named = [name for name in chosen.jobs.split(",") if name]
    chosen.names = named or (list(SERVER_JOBS) if chosen.server else usual)
    if unknown := [n for n in chosen.names if n not in JOBS_BY_NAME]:
        parser.error(f"unknown job {', '.join(unknown)}; see --help")
    if chosen.rounds is None:
        chosen.rounds = 1 if chosen.quick else 3
    if chosen.rounds < 1:
        parser.error("--rounds must be at least 1")
    return chosen


def main(arguments: Sequence[str] | None = None) -> int:
    chosen = parse(arguments)
    sizes = QUICK if chosen.quick else FULL
    try:
        program = Path()
        posted = [JOBS_BY_NAME[name].is_posted for name in chosen.names]
        if any(posted):
            h2load.check_installed()
        if not all(posted):
            program = build()
        server_command(chosen.stock)
        if chosen.profile:
            for batch in batches(chosen.names):
                profile_job(batch, program, sizes, FLAGS)
            return 0
    except (LoadError, ServerError) as error:
        print(error, file=sys.stderr)
        return 2
    facts = machine_facts()
    if under_test_is_stock():  # or any other program
        version = subprocess.check_output([*server_command(), "--version"], text=True)
        facts["build of Kvorum"] = "; ".join(version.splitlines())
    with secured(with_rsa=chosen.rsa) if chosen.tls else nullcontext(Sides()) as sides:
        results, versions = measure(
            chosen.names, chosen.rounds, program, sizes, sides, chosen.stock
        )
    facts |= {f"{side} presents itself as": version for side, version in versions.items()}
    facts |= {"rounds": str(chosen.rounds), "flags of both": " ".join(FLAGS)}
    print("\n" + plain_table(results.rows()))
    if not chosen.no_write:
        stem = (
            facts["date"][:10]
            + "-tls" * chosen.tls
            + "-rsa" * chosen.rsa
            + "-server" * chosen.server
            + "-compiled" * IS_COMPILED
            + "-quick" * chosen.quick
        )
        path = chosen.out / f"{stem}.json"
        write(path, results, facts, sizes)
        print(f"wrote {path}")
    return 1 if results.failures else 0


if __name__ == "__main__":
    sys.exit(main())
