"""The cost of each feature beside stock 3.6, and how it grows with the input.

    python -m bench.survey [--only REGEX] [NAME[=COMMAND]]

The server is one of `bench.production`'s, and stands for the programs beside its `etcd`.
"""

import argparse
import compileall
import re
import statistics
import sys
from collections.abc import Iterable
from contextlib import ExitStack

import grpc
from tests.support.servers import ServerError

from bench.arguments import ROOT, between, commands_of, new_file, run
from bench.facts import machine_facts, release_of
from bench.ratios import number
from bench.results import Figures, Result, markdown
from bench.survey.cell import CELLS, Cell, Costs
from bench.survey.cells import load_all
from bench.survey.side import Side

STOCK = "stock 3.6"
GROWTH_MAX = 12
COLUMNS = ("cell", "kind", "ms", "stock, ms", "ratio", "growth", "work")


def new_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m bench.survey", description=__doc__)
    parser.add_argument("server", nargs="?", default="pure")
    parser.add_argument("--only", default="", metavar="REGEX", help="cells whose name matches")
    parser.add_argument("--mean", action="store_true", help="only the geometric mean's cells")
    parser.add_argument("--list", action="store_true", help="name the cells, and run none")
    parser.add_argument(
        "--limit",
        type=between(0.0, 1000.0),
        metavar="RATIO",
        help=f"fail at a higher ratio, or at a growth above {GROWTH_MAX}",
    )
    parser.add_argument("--json", type=new_file, help="write the medians to this file")
    return parser


def select(pattern: str, parser: argparse.ArgumentParser) -> list[Cell]:
    load_all()
    try:
        cells = [cell for cell in CELLS.values() if re.search(pattern, cell.name)]
    except re.error as error:
        parser.error(f"--only: {error}")
    return cells or parser.error(f"--only: no cell matches {pattern!r}")


def measure(cells: list[Cell], etcd: str, stock_etcd: str) -> dict[Cell, Costs]:
    """Print each row when it is known. A cell that fails is reported, and left out."""
    measured = {}
    print(markdown([COLUMNS]), flush=True)
    with ExitStack() as stack:
        side = Side(etcd, stack, Side(stock_etcd, stack))
        for cell in cells:
            try:
                costs = measured[cell] = cell.measure(side)
            except (AssertionError, OSError, ServerError, grpc.RpcError) as error:
                print(f"{cell.name} failed: {error}", file=sys.stderr, flush=True)
                continue
            values = costs.own * 1e3, costs.stock and costs.stock * 1e3, costs.ratio, costs.growth
            texts = (number(value) if value else "" for value in values)
            print(f"| {' | '.join([cell.name, cell.kind, *texts, cell.description])} |", flush=True)
    return measured


def as_figures(costs: Iterable[tuple[str, float | None]]) -> Figures:
    return {f"{name}, ms": seconds * 1e3 for name, seconds in costs if seconds is not None}


def is_over(costs: Costs, limit: float) -> bool:
    return (costs.ratio or 0) > limit or (costs.growth or 0) > GROWTH_MAX


def main() -> None:
    parser = new_parser()
    chosen = parser.parse_args()
    cells = [cell for cell in select(chosen.only, parser) if cell.is_in_mean or not chosen.mean]
    if chosen.list:
        print("\n".join(f"{cell.name:40} {cell.kind:8} {cell.description}" for cell in cells))
        return
    ((name, etcd),) = commands_of([chosen.server], parser).items()
    if not etcd.endswith("etcd"):
        parser.error(f"the command of {name!r} must end in `etcd`")
    stock_etcd = commands_of([STOCK], parser)[STOCK]
    releases = {STOCK: release_of(stock_etcd), name: release_of(etcd)}
    facts = machine_facts() if chosen.json else {}
    compileall.compile_dir(ROOT / "src", quiet=1)  # as pip does
    measured = measure(cells, etcd, stock_etcd)
    if ratios := [costs.ratio for cell, costs in measured.items() if cell.is_in_mean]:
        mean = number(statistics.geometric_mean(ratios))
        print(f"\n{releases[name]}: the geometric mean of {len(ratios)} ratios is {mean}")
    if chosen.json:
        rows = [(cell.name, costs) for cell, costs in measured.items()]
        own = as_figures((title, costs.own) for title, costs in rows)
        own |= as_figures((f"{title}, small", costs.small) for title, costs in rows)
        stock = as_figures((title, costs.stock) for title, costs in rows)
        Result(releases, facts, rounds=[{STOCK: stock, name: own}]).write(chosen.json)
    if failed := [cell.name for cell in cells if cell not in measured]:
        sys.exit(f"failed: {', '.join(failed)}")
    if chosen.limit is not None:
        over = [cell.name for cell, costs in measured.items() if is_over(costs, chosen.limit)]
        if over:
            sys.exit(f"over the limit: {', '.join(over)}")


if __name__ == "__main__":
    run(main)
