"""The entry point of etcdutl."""

from __future__ import annotations

from collections.abc import Sequence

from kvorum.cli.etcdutl.root import ROOT
from kvorum.cli.shared.program import main_of, run_program


def main() -> None:
    """Run the process's command line."""
    main_of(run)


def run(line: Sequence[str]) -> int:
    """Run a command line and return the exit code."""
    return run_program(ROOT, line)
