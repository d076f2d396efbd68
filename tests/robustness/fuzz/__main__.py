"""See the package."""

import argparse
import sys
from pathlib import Path

from tests.robustness.fuzz.targets import ASKED, TARGETS
from tests.support.robustness.fuzz.harness import FuzzFailure, fuzz, limit_memory
from tests.support.robustness.fuzz.requests import ANSWERS_S_MAX


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.robustness.fuzz")
    parser.add_argument("--reader", choices=[*TARGETS, *ASKED, "all"], default="all")
    parser.add_argument("--inputs", type=int, default=10_000, help="for each reader")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--keep", type=Path, default=Path(), help="folder for inputs that fail")
    given = parser.parse_args()
    names = list(TARGETS) if given.reader == "all" else [given.reader]
    input_s_max = ANSWERS_S_MAX if given.reader in ASKED else None
    if given.reader not in ASKED:  # a member maps more than this process may have
        limit_memory()
    failed = False
    for name in names:
        try:
            target = (TARGETS | ASKED)[name]()
            report = fuzz(
                target, given.inputs, given.seed, keep=given.keep, input_s_max=input_s_max
            )
        except FuzzFailure as failure:
            print(failure, flush=True)
            failed = True
        else:
            print(report, flush=True)
            for outcome, count in report.outcomes.most_common():
                print(f"  {count:8d} {outcome}", flush=True)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
