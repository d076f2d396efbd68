"""Run Kvorum and stock etcd 3.5 alternately and print their ratios: `python -m bench.run`."""

import argparse
import itertools
import shlex
import shutil
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path

from tests.support.servers import ServerError, server_command, start_server

from bench import h2load
from bench.arguments import run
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
from bench.ratios import number
from bench.results import Figures
from bench.rounds import add_round_flags, run_rounds
from bench.secured import Sides, secured

STOCK, KVORUM = "stock", "kvorum"
READY_DEADLINE_S = 60.0

# Both servers get the same. The quota holds the filled store of either; snapshots are as rare as in
# stock 3.5 by default.
FLAGS = ("--quota-backend-bytes=8589934592", "--snapshot-count=100000")


def measure_batch(
    batch: Sequence[Job], kind: str, program: Path, sizes: Sizes, sides: Sides
) -> Figures:
    """Run the jobs of one batch on one fresh server of `kind`."""
    found = {}
    with start_server(
        kind,
        client_schemes=sides.schemes,
        extra_flags=[*FLAGS, *sides.server_flags],
        deadline_s=READY_DEADLINE_S,
    ) as server:
        target = Run(program, server, sizes, dict(sides.client_flags))
        for job in batch:
            figures = job.measure(target)
            for one in job.figures:
                found[f"{job.name}: {one.name}, {one.unit}"] = float(figures[one.name])
            shown = ", ".join(f"{name} {number(value)}" for name, value in figures.items())
            print(f"{job.name:<10} {kind:<6}  {shown}", flush=True)
    return found


def measure(chosen: argparse.Namespace, program: Path, sizes: Sizes, sides: Sides) -> bool:
    """Run all rounds, also after a job has failed. Returns whether none has."""
    kinds, failures = {STOCK: chosen.stock, KVORUM: KVORUM}, []

    def measure_round(names: list[str]) -> dict[str, Figures]:
        found: dict[str, Figures] = {name: {} for name in names}
        for batch, name in itertools.product(batches(chosen.names), names):
            try:
                found[name] |= measure_batch(batch, kinds[name], program, sizes, sides)
            except (LoadError, ServerError) as error:
                failures.append(f"{'+'.join(job.name for job in batch)}, {name}: {error}")
                print(f"FAILED  {failures[-1]}", file=sys.stderr, flush=True)
        return found

    commands = {name: shlex.join(server_command(kind)) for name, kind in kinds.items()}
    run_rounds(commands, chosen, measure_round)
    return not failures


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    listing = "\n".join(f"  {job.name:<10} {job.about}" for job in JOBS)
    parser = argparse.ArgumentParser(
        prog="python -m bench.run",
        description=__doc__,
        epilog=f"jobs:\n{listing}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--jobs", default="", help="comma list; default: all")
    add_round_flags(parser)
    parser.add_argument("--out", type=Path, metavar="DIR", help="as --json DIR/DATE.json")
    parser.add_argument("--no-write", action="store_true", help="overrides --out and --json")
    parser.add_argument("--quick", action="store_true", help="a fraction of the load")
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
    if chosen.no_write:
        chosen.json = None
    elif chosen.out and chosen.json:
        parser.error("--out and --json exclude each other")
    elif chosen.out:
        try:
            chosen.out.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            parser.error(f"--out: {error}")
        kinds = [kind for kind in ("tls", "rsa", "server", "quick") if getattr(chosen, kind)]
        chosen.json = chosen.out / f"{'-'.join([str(datetime.now(UTC).date()), *kinds])}.json"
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
    with secured(with_rsa=chosen.rsa) if chosen.tls else nullcontext(Sides()) as sides:
        return 0 if measure(chosen, program, sizes, sides) else 1


if __name__ == "__main__":
    run(lambda: sys.exit(main()))
