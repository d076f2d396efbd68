"""The entry point of etcdutl."""

import sys
from collections.abc import Sequence

from kvorum.cli.etcdutl.root import ROOT
from kvorum.cli.shared.program import run_main, run_program


def main() -> None:
    if sys.platform != "linux":
        sys.exit(f"Error: etcdutl needs Linux, and cannot run on {sys.platform}")
    run_main(run)


def run(line: Sequence[str]) -> int:
    return run_program(ROOT, line)
