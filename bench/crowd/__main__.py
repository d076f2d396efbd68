"""Thousands of clients that retry, on three members with mTLS: `python -m bench.crowd`.

The servers are those of `bench.production`. They take each row in turn, in alternating order.
"""

import argparse
import itertools
import resource
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from tests.support.certificates import Certificates
from tests.support.servers import ServerError

from bench.arguments import between, commands_of, run
from bench.crowd.healthy import BACKGROUNDS, DISTURBANCES, HEALTHY, cells
from bench.crowd.rows import ROWS, Measured, RampUpError, Row
from bench.crowd.trial import new_trial
from bench.loadgen import LoadError, build
from bench.results import Figures
from bench.rounds import add_round_flags, run_rounds
from bench.secured import certificates, issue_ecdsa_client

SIZES = {
    "--agents": (2000, "failover and restart"),
    "--limited-agents": (1000, "limited"),
    "--paused-clients": (1200, "pause"),
    "--waiters": (1000, "lock"),
    "--holders": (50, "overload and flood"),
    "--leases": (500, "renewals"),
    "--healthy-clients": (400, HEALTHY),
}


def names_among(known: Sequence[str], text: str) -> list[str]:
    names = text.split(",")
    if unknown := [name for name in names if name not in known]:
        raise argparse.ArgumentTypeError(f"{unknown[0]!r} is not one of {', '.join(known)}")
    return [name for name in known if name in names]


def new_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench.crowd", description=__doc__)
    add = parser.add_argument
    add("servers", nargs="*", metavar="NAME[=COMMAND]", default=["stock 3.6", "compiled"])
    rows, axes = [*ROWS, HEALTHY], [*BACKGROUNDS, *DISTURBANCES]
    about = f"of {','.join(rows)} (default: all but {HEALTHY})"
    add("--rows", type=partial(names_among, rows), default=list(ROWS), help=about)
    about = f"only these backgrounds and disturbances of {HEALTHY}: {','.join(axes)}"
    add("--cells", type=partial(names_among, axes), default=[], help=about)
    add_round_flags(parser)
    for flag, (size, rows) in SIZES.items():
        add(flag, type=between(1, 20_000), default=size, help=f"in {rows} (default: {size})")
    add(
        "--cpu-limit",
        type=between(0.0, 1024.0),
        help="cores for each member; 0: no limit (default: each row has its own)",
    )
    add("--timeout", type=between(1.0, 3600.0), default=65, help="of a wait (default: 65 s)")
    add(
        "--rsa",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="members' keys; else ECDSA",
    )
    return parser


def rows_of(chosen: argparse.Namespace) -> dict[str, Row]:
    rows = {name: ROWS[name] for name in chosen.rows if name in ROWS}
    return rows | cells(chosen.cells) if HEALTHY in chosen.rows else rows


def cores_of(row: Row, chosen: argparse.Namespace) -> float:
    return row.cores if chosen.cpu_limit is None else float(chosen.cpu_limit)


def conditions(chosen: argparse.Namespace) -> list[str]:
    keys = "RSA 2048" if chosen.rsa else "ECDSA P-256"
    lines = [f"mTLS for clients and peers; members have {keys} keys, clients ECDSA P-256"]
    for name, row in rows_of(chosen).items():
        limit = f"{cores:g} cores per member" if (cores := cores_of(row, chosen)) else "none"
        lines.append(f"{name}: {row.about.format_map(vars(chosen))}; CPU limit: {limit}")
    return lines


def measure(
    program: Path, command: str, certs: Certificates, name: str, chosen: argparse.Namespace
) -> Measured:
    row = rows_of(chosen)[name]
    with new_trial(
        program,
        command,
        certs,
        cores=cores_of(row, chosen),
        round_trip_ms=row.round_trip_ms,
        fsync_ms=row.fsync_ms,
        timeout_s=chosen.timeout,
    ) as trial:
        try:
            yield from row.measure(trial, chosen)
        except RampUpError as error:
            yield name, error.figures


def measure_round(
    program: Path, commands: dict[str, str], certs: Certificates, chosen: argparse.Namespace
) -> tuple[dict[str, Figures], list[str]]:
    """Return each server's figures, and the rows that failed."""
    found: dict[str, Figures] = {name: {} for name in commands}
    done, failed = set(), []
    for row, name in itertools.product(rows_of(chosen), commands):
        if (row, name) in done:  # it shared another row's cluster
            continue
        began_s = time.monotonic()
        try:
            with closing(measure(program, commands[name], certs, row, chosen)) as results:
                for title, figures in results:
                    done.add((title, name))
                    found[name] |= {f"{title}: {key}": value for key, value in figures.items()}
                    text = "; ".join(f"{k}: {v:.5g}" for k, v in figures.items())
                    took_s, began_s = time.monotonic() - began_s, time.monotonic()
                    print(f"{title}, {name} (took {took_s:.0f} s): {text}", flush=True)
        except (LoadError, ServerError, AssertionError, OSError) as error:
            failed.append(f"{row}, {name}")
            print(f"FAILED {failed[-1]}: {error}", file=sys.stderr, flush=True)
    return found, failed


def main() -> None:
    parser = new_parser()
    chosen = parser.parse_args()
    if chosen.cells and HEALTHY not in chosen.rows:
        parser.error(f"--cells needs --rows {HEALTHY}")
    commands = commands_of(chosen.servers, parser)
    # The members inherit this limit, and need a file for each client.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    program, failures = build(), []
    print(*conditions(chosen), sep="\n")
    with certificates(with_rsa=chosen.rsa) as certs:
        issue_ecdsa_client(certs)

        def measure_in_order(names: list[str]) -> dict[str, Figures]:
            found, failed = measure_round(program, {n: commands[n] for n in names}, certs, chosen)
            failures.extend(failed)
            return found

        run_rounds(commands, chosen, measure_in_order)
    if failures:
        raise LoadError(f"failed: {'; '.join(failures)}")


if __name__ == "__main__":
    run(main)
