"""A run of `make up`, and what it prints."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.servers import server_environment

KVORUM = (sys.executable, "-m", "kvorum.cli.kvorum", "local-cluster")
END_S_MAX = 60


@contextlib.contextmanager
def run_up(folder: Path, ports: Sequence[int], *more: str) -> Iterator[subprocess.Popen[str]]:
    """`make up` on other ports; the command is compared with the Makefile's below.

    The programs are not on the PATH, as for somebody who has not activated the environment.
    """
    clients, peers = (",".join(map(str, some)) for some in (ports[:3], ports[3:]))
    flags = (f"--dir={folder}", f"--client-ports={clients}", f"--peer-ports={peers}")
    with start_up(*flags, *more) as process:
        yield process


@contextlib.contextmanager
def start_up(*flags: str) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(
        [*KVORUM, *flags],
        env=server_environment({"PATH": "/usr/bin:/bin"}),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            process.terminate()
        process.wait(END_S_MAX)
        for stream in (process.stdout, process.stderr):
            stream.close()


def read_welcome(up: subprocess.Popen[str]) -> str:
    """What is printed when all members serve."""
    lines = []
    for line in up.stdout:
        lines.append(line)
        if "Ctrl-C stops" in line:
            return "".join(lines)
    raise AssertionError(up.stderr.read())
