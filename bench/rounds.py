"""Measures several servers in alternating rounds, so that the machine's drift cancels out."""

import argparse
import sys
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.support.certificates import Certificates

from bench.arguments import DELAY_MS, ROUNDS, commands_of, new_file
from bench.facts import machine_facts, release_of
from bench.loadgen import build
from bench.members import on_disk
from bench.ratios import ROUNDS_MIN
from bench.results import Figures, Result
from bench.secured import certificates


def add_round_flags(parser: argparse.ArgumentParser, rounds: int = ROUNDS_MIN) -> None:
    about = f"a ratio needs {ROUNDS_MIN} (default: %(default)s)"
    parser.add_argument("--rounds", type=ROUNDS, default=rounds, help=about)
    parser.add_argument("--json", type=new_file, help="write every round to this file")


def run_rounds(
    commands: Mapping[str, str],
    chosen: argparse.Namespace,
    measure_round: Callable[[list[str]], dict[str, Figures]],
) -> None:
    """Call `measure_round` with the servers' names in each round's order, and print the table."""
    names = list(commands)
    options = {key: value for key, value in vars(chosen).items() if isinstance(value, int | float)}
    result = Result({name: release_of(commands[name]) for name in names}, machine_facts(), options)
    for count in range(chosen.rounds):
        print(f"round {count + 1}", file=sys.stderr, flush=True)
        result.rounds.append(measure_round(names[::-1] if count % 2 else names))
        if chosen.json:
            result.write(chosen.json)
    print(result.table())


def add_disk_flag(parser: argparse.ArgumentParser, default_ms: float) -> None:
    parser.add_argument(
        "--fsync-ms",
        type=DELAY_MS,
        default=default_ms,
        help="simulate a disk whose fsync takes this long; 0: the real disk (default: %(default)s)",
    )


def compare_together(
    parser: argparse.ArgumentParser,
    measure_all: Callable[[dict[str, str], Certificates, argparse.Namespace], dict[str, Figures]],
    fsync_ms: float = 0,
) -> None:
    """Give `measure_all` the chosen servers' commands in each round's order; print the table."""
    add_disk_flag(parser, fsync_ms)
    add_round_flags(parser)
    chosen = parser.parse_args()
    commands = commands_of(chosen.servers, parser)
    build()
    with certificates(with_rsa=True) as certs, tempfile.TemporaryDirectory() as folder:
        slowed = {name: on_disk(commands[name], chosen.fsync_ms, folder) for name in commands}
        run_rounds(
            commands,
            chosen,
            lambda names: measure_all({n: slowed[n] for n in names}, certs, chosen),
        )


def compare(
    parser: argparse.ArgumentParser,
    measure_one: Callable[[Path, str, Certificates, argparse.Namespace], Figures],
    fsync_ms: float = 0,
) -> None:
    """Measure the chosen servers one after the other in each round, and print the table."""

    def measure_all(
        commands: dict[str, str], certs: Certificates, chosen: argparse.Namespace
    ) -> dict[str, Figures]:
        return {name: measure_one(build(), one, certs, chosen) for name, one in commands.items()}

    compare_together(parser, measure_all, fsync_ms)
