"""`python -m tests.simulation`: runs random seeds on all cores, or replays and shrinks one."""

import argparse
import itertools
import multiprocessing
import os
import secrets
import shutil
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from multiprocessing.connection import Connection, wait
from pathlib import Path

from tests.simulation import random_run, situations, sweep
from tests.simulation.cluster import scratch_directory
from tests.simulation.core import raft_run
from tests.simulation.world import meter, seams, timeline
from tests.simulation.world.kernel import Violation

CPU_S_MAX = 300
"""A run that takes more is in a loop that never yields."""
THOROUGH_CPU_S = 3600
"""A search that takes this long must reach every situation."""
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
CORE = -2
"""Among the skipped faults, it stands for the seed's run of the Raft core alone."""


@dataclass
class Result:
    seed: int
    check: str = ""
    """The check that failed; empty if none did."""
    detail: str = ""
    simulated_s: float = 0.0
    cpu_s: float = 0.0
    reached: Collection[str] = ()
    timeline: Collection[str] = ()


def _run(seed: int, skipped: Collection[int], shows: bool, root: Path, pipe: Connection) -> None:
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    signal.setitimer(signal.ITIMER_PROF, CPU_S_MAX)
    result = Result(seed)
    try:
        if CORE not in skipped:
            raft_run.run(raft_run.RoughCluster(seed))
    except Exception:
        pipe.send(Result(seed, "Raft core", f"Raft core: {traceback.format_exc()}"))
        return
    directory = root / str(os.getpid())
    directory.mkdir()
    kernel = None
    try:
        if random_run.is_sweep(seed):
            result.reached = list(sweep.run(seed // random_run.KINDS, directory))
        else:
            sim = random_run.simulation_of(seed, directory).__enter__()
            kernel = sim.kernel
            random_run.run(sim, skipped)
    except Violation as violation:
        result.check, result.detail = violation.check, str(violation)
        kernel = getattr(violation, "kernel", kernel)
    except Exception:
        result.check, result.detail = "simulator", traceback.format_exc()
    result.cpu_s = time.process_time()
    if kernel is not None:
        result.simulated_s, result.reached = kernel.now, list(kernel.reached)
        result.timeline = list(timeline.lines(kernel)) if shows else ()
    shutil.rmtree(directory)
    pipe.send(result)  # and exit without cleaning up


def run_all(
    runs: Iterable[tuple[int, Collection[int]]], jobs: int, *, shows: bool = False
) -> Iterator[Result]:
    """Run each seed, without some of its faults, in a process of its own."""
    context, runs = multiprocessing.get_context("fork"), iter(runs)
    running: dict[Connection, tuple[int, multiprocessing.Process]] = {}
    seams.modules()
    meter.counting_code()
    with scratch_directory() as root:
        try:
            while True:
                for seed, skipped in itertools.islice(runs, jobs - len(running)):
                    ours, theirs = context.Pipe(duplex=False)
                    process = context.Process(
                        target=_run, args=(seed, skipped, shows, root, theirs)
                    )
                    process.start()
                    theirs.close()
                    running[ours] = seed, process
                if not running:
                    return
                for pipe in wait(list(running)):
                    yield _result(pipe, *running.pop(pipe))
        finally:
            for _, process in running.values():
                process.kill()
                process.join()


def _result(pipe: Connection, seed: int, process: multiprocessing.Process) -> Result:
    with pipe:
        try:
            return pipe.recv()
        except EOFError:
            process.join()
            if process.exitcode == -signal.SIGPROF:
                return Result(seed, "hang", f"hang: no end after {CPU_S_MAX} s of CPU time")
            return Result(seed, "crash", f"crash: the process exited with {process.exitcode}")
        finally:
            process.join()


def run_one(seed: int, skipped: Collection[int] = (), *, shows: bool = False) -> Result:
    (result,) = run_all([(seed, skipped)], 1, shows=shows)
    return result


def shrink(seed: int, check: str) -> set[int]:
    """Return faults without which the seed still fails the same check."""
    kept = [
        *(fault.number for fault in random_run.plan(seed)[1]),
        random_run.LASTING,
        random_run.AIMED,
    ]
    skipped: set[int] = set()
    size = len(kept)
    while size:
        for chunk in [kept[start : start + size] for start in range(0, len(kept), size)][::-1]:
            if run_one(seed, skipped.union(chunk, [CORE])).check == check:
                skipped.update(chunk)
                kept = [number for number in kept if number not in skipped]
        size = min(size // 2, len(kept))
    return skipped


def replay(seed: int, directory: Path) -> int:
    directory.mkdir(parents=True, exist_ok=True)
    result = run_one(seed, shows=True)
    _show(result, directory / f"{seed}.txt")
    if result.check and result.timeline and random_run.plan(seed)[1]:
        count = len(random_run.plan(seed)[1]) + 2
        print(f"\nshrinking its {count} faults, which takes many runs", flush=True)
        skipped = shrink(seed, result.check)
        print(f"another run, with {count - len(skipped)} of them, fails the same check:\n")
        _show(run_one(seed, skipped, shows=True), directory / f"{seed}-shrunk.txt")
    return bool(result.check)


def _show(result: Result, path: Path) -> None:
    path.write_text("".join(f"{line}\n" for line in result.timeline))
    print(timeline.summary(list(result.timeline)))
    print(f"\nseed {result.seed}: {result.detail or 'passed'}\nthe whole timeline is in {path}")


def search(first: int, minutes: float, jobs: int, skipped: Collection[int]) -> int:
    print(f"running seeds from {first} for {minutes:g} minutes, {jobs} at a time", flush=True)
    started_s, count, cpu_s = time.monotonic(), 0, 0.0
    reached: Counter[str] = Counter()
    seeds = itertools.takewhile(
        lambda _: cpu_s < 60 * minutes * jobs,
        itertools.count(first),
    )
    for result in run_all(((seed, skipped) for seed in seeds), jobs):
        count += 1
        cpu_s += result.cpu_s
        reached.update(result.reached)
        if result.check:
            took = f"{time.monotonic() - started_s:.0f} s, {cpu_s:.0f} s of CPU time"
            print(f"seed {result.seed} failed, after {count - 1} that passed and {took}")
            print(f"{result.detail}\nto study it: make simulate SEED={result.seed}")
            return 1
    print(f"{count} seeds passed in {cpu_s:.0f} s of CPU time")
    print(*situations.table(reached), sep="\n")
    if cpu_s >= THOROUGH_CPU_S and (missed := situations.unreached(reached)):
        print("never reached:", *missed, sep="\n    ")
        return 1
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seed", type=int, help="replay this seed; with --minutes, start at it")
    parser.add_argument("--minutes", type=float, help="CPU time of each job (default: 10)")
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)))
    parser.add_argument("--no-core", action="store_true", help="search with whole members only")
    parser.add_argument("--timelines", type=Path, default=Path("build/simulation"))
    arguments = parser.parse_args()
    if arguments.jobs < 1:
        parser.error("--jobs must be at least 1")
    if arguments.minutes is not None and not arguments.minutes > 0:
        parser.error("--minutes must be positive")
    if arguments.seed is not None and arguments.minutes is None:
        return replay(arguments.seed, arguments.timelines)
    first = secrets.randbelow(10**12) if arguments.seed is None else arguments.seed
    return search(first, arguments.minutes or 10, arguments.jobs, [CORE] * arguments.no_core)


if __name__ == "__main__":
    for stop_signal in STOP_SIGNALS:  # end the runs, and remove their files
        signal.signal(stop_signal, lambda number, _: sys.exit(128 + number))
    sys.exit(main())
