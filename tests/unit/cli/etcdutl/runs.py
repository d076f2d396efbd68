"""Runs etcdutl in the test's process, which saves the startup time."""

import os
import subprocess
import sys
import tempfile
from contextlib import chdir
from pathlib import Path
from subprocess import PIPE
from typing import BinaryIO

from kvorum.cli.etcdutl.program import run
from tests.support.programs import run_program

DEADLINE_S = 60
COMMAND = (sys.executable, "-m", "kvorum.cli.etcdutl")
"""etcdutl as a process of its own, for what needs one."""


def etcdutl(*words: str | Path, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
    """Run etcdutl without checking its exit code."""
    line = [str(word) for word in words]
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        kept = _redirect(out, err)
        try:
            with chdir(cwd or "."):
                code = run(line)
        finally:
            for number, descriptor in enumerate(kept, start=1):
                os.dup2(descriptor, number)
                os.close(descriptor)
        return subprocess.CompletedProcess(line, code, _text(out), _text(err))


def _redirect(out: BinaryIO, err: BinaryIO) -> tuple[int, int]:
    """Redirect stdout and stderr, and return the previous descriptors."""
    sys.stdout.flush()
    sys.stderr.flush()
    kept = os.dup(1), os.dup(2)
    os.dup2(out.fileno(), 1)
    os.dup2(err.fileno(), 2)
    return kept


def _text(file: BinaryIO) -> str:
    file.seek(0)
    return file.read().decode("utf-8", "surrogateescape")


def output_of(*words: str | Path) -> str:
    """The standard output of a run that must succeed."""
    done = etcdutl(*words)
    assert done.returncode == 0, (done.args, done.stdout, done.stderr)
    return done.stdout


def run_into(output: BinaryIO, *command: str | Path) -> tuple[int, str]:
    """Run a process that prints to `output`. Return its exit code and its standard error."""
    done = run_program(*map(str, command), capture_output=False, stdout=output, stderr=PIPE)
    return done.returncode, done.stderr


def closed_pipe() -> BinaryIO:
    """The reader goes before the program starts, since all its output fits into a pipe."""
    reader, writer = os.pipe()
    os.close(reader)
    return open(writer, "wb")
