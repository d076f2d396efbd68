"""Measures several servers in alternating rounds, so that the machine's drift cancels out."""

import argparse
import sys
from collections.abc import Callable, Mapping

from bench.arguments import ROUNDS, new_file
from bench.facts import machine_facts, release_of
from bench.ratios import ROUNDS_MIN
from bench.results import Figures, Result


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
