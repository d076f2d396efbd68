"""The entry point of etcdutl."""

from __future__ import annotations

from collections.abc import Sequence

from kvorum.cli.etcdutl.root import ROOT
from kvorum.cli.shared.program import run_main, run_program


def main() -> None:
    """Run the process's command line."""
    run_main(run)


def run(line: Sequence[str]) -> int:
    """Run a command line and return the exit code."""
    return run_program(ROOT, line)
