"""The entry point of `kvorum`."""

from collections.abc import Sequence

from kvorum.cli.kvorum.root import ROOT
from kvorum.cli.shared.program import run_main, run_program


def main() -> None:
    run_main(run)


def run(line: Sequence[str]) -> int:
    return run_program(ROOT, line)
