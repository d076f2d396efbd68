"""Measures the simulator: adds faults to the source, one at a time, and runs random seeds.

python -m tests.simulation.mutations [--minutes 10] [--seed=N] [--check | --held-out | NAME...]
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.simulation.held_out_faults import HELD_OUT_FAULTS
from tests.simulation.past_faults import PAST_FAULTS

ROOT = Path(__file__).parents[2]
Edit = tuple[str, str, str]
"""A file below `src/kvorum`, a text in it, and its replacement."""
MUTATIONS: dict[str, list[Edit]] = PAST_FAULTS | HELD_OUT_FAULTS


def mutate(package: Path, edits: list[Edit]) -> None:
    for name, old, new in edits:
        text = (package / name).read_text()
        if text.count(old) != 1:
            raise LookupError(f"{name} has changed")
        (package / name).write_text(text.replace(old, new))


def check() -> bool:
    """Print the mutations that no longer apply or compile, and return whether all do."""
    all_apply = True
    for mutation, edits in MUTATIONS.items():
        with tempfile.TemporaryDirectory() as directory:
            copies = {name: Path(directory, name) for name, _, _ in edits}
            try:
                for name, copy in copies.items():
                    copy.parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy(ROOT / "src/kvorum" / name, copy)
                mutate(Path(directory), edits)
                for name, copy in copies.items():
                    compile(copy.read_text(), name, "exec")
            except (FileNotFoundError, LookupError, SyntaxError) as error:
                print(f"update the mutation {mutation} in tests/simulation/*_faults.py: {error}")
                all_apply = False
    return all_apply


def simulate(source: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the command on the `kvorum` package in `source`."""
    return subprocess.run(
        [sys.executable, "-m", "tests.simulation", *arguments],
        env=os.environ | {"PYTHONPATH": str(source)},
        cwd=ROOT,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )


def children_cpu_s() -> float:
    """Return the CPU time of all child processes that have ended."""
    times = os.times()
    return times.children_user + times.children_system


def search(name: str, *arguments: str) -> tuple[bool, float, str]:
    """Run random seeds on a mutation.

    Returns:
        Whether a seed fails with it and passes without it, the search's CPU time, and a report.
    """
    with tempfile.TemporaryDirectory() as directory:
        package = Path(shutil.copytree(ROOT / "src/kvorum", Path(directory, "kvorum")))
        mutate(package, MUTATIONS[name])
        before_s = children_cpu_s()
        done = simulate(Path(directory), *arguments)
        cpu_s = children_cpu_s() - before_s
    report = "; ".join(line[:150] for line in done.stdout.splitlines()[1:3])
    failed = re.match(r"seed (\d+) failed", report)
    if failed is None:
        return False, cpu_s, report
    if simulate(ROOT / "src", f"--seed={failed[1]}", "--minutes=1e-9").returncode:
        return False, cpu_s, f"{report}; but it fails without the mutation too"
    return True, cpu_s, report


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", default="10")
    parser.add_argument("--check", action="store_true", help="only check that all still apply")
    parser.add_argument("--held-out", action="store_true", help="run the held-out faults")
    parser.add_argument("names", nargs="*", metavar="NAME", help="default: the past faults")
    arguments, passed_on = parser.parse_known_args()
    if arguments.check:
        return not check()
    if unknown := set(arguments.names) - set(MUTATIONS):
        parser.error(f"unknown: {', '.join(unknown)}; choose from {', '.join(MUTATIONS)}")
    if arguments.held_out and arguments.names:
        parser.error("give either --held-out or names")
    names = arguments.names or list(HELD_OUT_FAULTS if arguments.held_out else PAST_FAULTS)
    found, total_s = 0, 0.0
    for name in names:
        is_found, cpu_s, report = search(name, f"--minutes={arguments.minutes}", *passed_on)
        found += is_found
        total_s += cpu_s
        verdict = "found" if is_found else "MISSED"
        print(f"{name}: {verdict} after {cpu_s:.0f} s of CPU time: {report}", flush=True)
    print(f"found {found} of {len(names)} in {total_s:.0f} s of CPU time")
    return found < len(names)


if __name__ == "__main__":
    sys.exit(main())
