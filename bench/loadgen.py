"""The load generator: a Go program in `loadgen/`, built once for each state of its sources."""

import functools
import hashlib
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

SOURCES = Path(__file__).parent / "loadgen"
BUILD_DEADLINE_S = 600
# A job bounds itself by --seconds; this is for one that does not.
JOB_DEADLINE_S = 1200


class LoadError(Exception):
    """The load generator could not be built, or its load failed."""


def cache_folder() -> Path:
    base = os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache")
    return Path(base) / "kvorum-bench"


@functools.cache
def build() -> Path:
    """The program's path; builds it when its sources have changed. Needs Go only then."""
    digest = hashlib.sha256()
    for source in sorted(SOURCES.glob("*.go")) + sorted(SOURCES.glob("go.*")):
        digest.update(source.name.encode() + b"\0" + source.read_bytes())
    program = cache_folder() / digest.hexdigest()[:16] / "loadgen"
    if program.exists():
        return program
    if shutil.which("go") is None:
        raise LoadError("the load generator needs Go to be built, and there is no `go` on the PATH")
    program.parent.mkdir(parents=True, exist_ok=True)
    unfinished = program.with_suffix(f".{os.getpid()}")
    built = subprocess.run(
        ["go", "build", "-trimpath", "-o", str(unfinished), "."],
        cwd=SOURCES,
        capture_output=True,
        text=True,
        timeout=BUILD_DEADLINE_S,
        check=False,
    )
    if built.returncode != 0:
        raise LoadError(f"building the load generator failed:\n{built.stderr}")
    unfinished.rename(program)
    return program


def _command(program: Path, job: str, target: str, flags: dict[str, object]) -> list[str]:
    arguments = [
        f"--{name.replace('_', '-')}={str(value).lower() if isinstance(value, bool) else value}"
        for name, value in flags.items()
    ]
    return [str(program), job, f"--endpoint={target}", *arguments]


def load(program: Path, job: str, target: str, **flags: object) -> dict[str, Any]:
    """Run one job and return its report. Raises LoadError when any request of it failed."""
    ran = subprocess.run(
        _command(program, job, target, flags),
        capture_output=True,
        text=True,
        timeout=JOB_DEADLINE_S,
        check=False,
    )
    report: dict[str, Any] = json.loads(ran.stdout) if ran.stdout.strip() else {}
    if ran.returncode != 0 or report.get("errors"):
        why = report.get("first_error") or ran.stderr.strip()
        raise LoadError(f"{job}: {report.get('errors', 'all')} requests failed, first: {why}")
    return report


def start_beside(program: Path, job: str, target: str, **flags: object) -> subprocess.Popen[str]:
    """Start a job that runs beside another. It prints its report when it ends.

    It gets what the others leave of the processor: its clients stand for other machines.
    """
    return subprocess.Popen(
        ["nice", "-n", "19", *_command(program, job, target, flags)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


@contextmanager
def interactive(
    program: Path, job: str, target: str, **flags: object
) -> Iterator[subprocess.Popen[str]]:
    """Run a job that takes commands on its standard input."""
    command, pipe = _command(program, job, target, flags), subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@dataclass(frozen=True, slots=True)
class Link:
    relay: subprocess.Popen[str]

    def set_round_trip(self, round_trip_ms: float, jitter: float) -> None:
        """Delays then vary by up to the share `jitter`."""
        print(round(round_trip_ms * 1e6), jitter, file=self.relay.stdin, flush=True)


@contextmanager
def relay(program: Path, port: int, target: str, round_trip_ms: float) -> Iterator[Link]:
    """Forward a local port to `target`, over a link with that round-trip time."""
    flags = {"listen": f"127.0.0.1:{port}", "round_trip": f"{round_trip_ms}ms"}
    with interactive(program, "relay", target, **flags) as process:
        yield Link(process)


def start_ready_probe(program: Path, target: str, seconds: float) -> subprocess.Popen[str]:
    """A process that ends with 0 at the first Range that succeeds; start it before the server."""
    return subprocess.Popen(
        [str(program), "ready", f"--endpoint={target}", f"--seconds={seconds}"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
