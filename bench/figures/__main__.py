"""Measure the published figures, and rewrite their tables and the README's chart.

    python -m bench.figures --archive PATH/etcd [--previous PATH/etcd] [NAME...]

Without --archive, nothing is measured: the pages are written from the existing result files.
The last line names the runs that have no result of this version.
"""

import argparse
import os
import shlex
import subprocess
import sys
import time
from pathlib import Path

from bench.arguments import ROOT, ROUNDS, SERVERS, commands_of, run
from bench.facts import busy_cores, release_of
from bench.figures import tables
from bench.figures.runs import (
    ARCHIVE,
    PREVIOUS,
    PURE,
    RESULTS,
    RUNS,
    SOLO_RUNS,
    STOCK,
    UNTIMED_RUNS,
    is_measured,
    read,
)
from bench.loadgen import LoadError
from bench.results import Result
from kvorum import __version__

BUSY_CORES_MAX = 0.3
UNPUBLISHED = ROOT / "build" / "figures"
"""All rounds of the last runs, including those of a failed run and of the previous release."""


def checked_programs(chosen: argparse.Namespace, parser: argparse.ArgumentParser) -> dict[str, str]:
    """Return the values for the placeholders of `RUNS`."""
    if unknown := [name for name in chosen.names if name not in RUNS]:
        parser.error(f"{unknown[0]!r} is not one of {', '.join(RUNS)}")
    paths = {ARCHIVE: chosen.archive, PURE: Path(sys.executable).with_name("etcd")}
    if chosen.previous:
        paths[PREVIOUS] = chosen.previous
    programs = {name: shlex.quote(str(path.absolute())) for name, path in paths.items()}
    commands_of([STOCK, *map("=".join, programs.items())], parser)
    current = f"Kvorum {__version__}, compiled"
    if (release := release_of(programs[ARCHIVE])) != current:
        parser.error(f"--archive is {release}; expected {current}")
    if PREVIOUS in programs:
        release = release_of(programs[PREVIOUS])
        if release == current or not release.endswith(", compiled"):
            parser.error(f"--previous is {release}; expected the archive of an earlier release")
    return programs | {"stock": SERVERS[STOCK]}


def measure(name: str, programs: dict[str, str], rounds: int | None) -> Result | None:
    """Run a benchmark. Only if it succeeds is its result file replaced, and its result returned."""
    module, *words = (word.format_map(programs) for word in shlex.split(RUNS[name]))
    if PREVIOUS in programs and name not in SOLO_RUNS:
        words.append(f"{PREVIOUS}={programs[PREVIOUS]}")
    if rounds:
        words.append(f"--rounds={rounds}")
    environment = os.environ | {"KVORUM_TEST_SERVER": programs[ARCHIVE]}
    UNPUBLISHED.mkdir(parents=True, exist_ok=True)
    path = UNPUBLISHED / f"{name}.json"
    path.unlink(missing_ok=True)
    command = [sys.executable, "-m", f"bench.{module}", f"--json={path}", *words]
    # In its own group, it gets one signal for a Ctrl-C. A second would abort its cleanup.
    with subprocess.Popen(command, cwd=ROOT, env=environment, process_group=0) as benchmark:
        try:
            if benchmark.wait():
                return None
        finally:
            benchmark.terminate()
    result = Result.read(path)
    result.without(PREVIOUS).write(RESULTS / path.name)
    return result


def measure_all(names: list[str], programs: dict[str, str], rounds: int | None = None) -> list[str]:
    """Return the runs that have failed."""
    if {*names} - UNTIMED_RUNS and (busy := busy_cores()) > BUSY_CORES_MAX:
        raise LoadError(f"the machine is not idle: {busy:.1f} cores are in use")
    failed, summary = [], []
    for name in names:
        print(f"\n=== {name}", flush=True)
        started_s = time.monotonic()
        if result := measure(name, programs, rounds):
            summary.append(f"{name}: {(time.monotonic() - started_s) / 60:.1f} min")
            summary += [f"  {line}" for line in tables.regressions(result)]
        else:
            failed.append(name)
    print("\n=== summary", *summary, sep="\n")
    return failed


def outdated_runs() -> list[str]:
    def is_current(name: str) -> bool:
        releases = read(name).releases.values() if is_measured(name) else ()
        return any(release.startswith(f"Kvorum {__version__},") for release in releases)

    return [name for name in RUNS if not is_current(name)]


def main() -> None:
    from bench.chart import draw_ratios  # noqa: PLC0415 - `make test` installs no matplotlib

    parser = argparse.ArgumentParser(
        prog="python -m bench.figures",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    about = f"of {', '.join(RUNS)} (default: all)"
    parser.add_argument("names", nargs="*", metavar="NAME", help=about)
    parser.add_argument("--archive", type=Path, help="the etcd of this version's archive")
    about = "the etcd of the previous release's archive, to report regressions"
    parser.add_argument("--previous", type=Path, help=about)
    parser.add_argument("--rounds", type=ROUNDS, help="in place of each run's own number")
    chosen, failed = parser.parse_args(), []
    if chosen.archive:
        chosen.names = chosen.names or list(RUNS)
        failed = measure_all(chosen.names, checked_programs(chosen, parser), chosen.rounds)
    elif chosen.names or chosen.previous or chosen.rounds:
        parser.error("a measurement needs --archive")
    for page in tables.PAGES:
        page.write_text(tables.filled(page))
    draw_ratios(tables.headline_ratios(), tables.headline_axis(), tables.headline(), tables.CHART)
    print(f"to renew for {__version__}: {', '.join(outdated_runs()) or 'nothing'}")
    if failed:
        raise LoadError(f"failed, and left with their earlier results: {', '.join(failed)}")


if __name__ == "__main__":
    run(main)
