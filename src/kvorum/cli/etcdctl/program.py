"""The entry point of etcdctl."""

import os
from collections.abc import Sequence

from kvorum.cli.etcdctl.root import ROOT
from kvorum.cli.shared.exits import Exit
from kvorum.cli.shared.program import run_main, run_program
from kvorum.cli.shared.stdio import write_error


def main() -> None:
    run_main(run)


def run(line: Sequence[str]) -> int:
    version = os.environ.get("ETCDCTL_API", "")
    if version not in {"", "3"}:
        write_error(f"unsupported API version: {version}\n")
        return Exit.ERROR
    return run_program(ROOT, line)
