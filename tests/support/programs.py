"""Runs a program on this build of Kvorum and without the caller's `ETCD_*`."""

import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.support.servers import server_environment

TIMEOUT_S = 120


def run_program(
    *command: Any, env: Mapping[str, str] | None = None, check: bool = False, **options: Any
) -> subprocess.CompletedProcess[Any]:
    """Capture its output as text. `env` adds variables; `options` are those of `subprocess.run`."""
    defaults = {"capture_output": True, "text": True, "timeout": TIMEOUT_S}
    done = subprocess.run(command, env=server_environment(env), check=False, **defaults | options)
    if check:
        print(done.stderr)  # for the report of a failure
        done.check_returncode()
    return done


def run_python(*arguments: Any, **options: Any) -> subprocess.CompletedProcess[Any]:
    return run_program(sys.executable, *arguments, **options)


def run_merged(*command: Any, **options: Any) -> subprocess.CompletedProcess[str]:
    """Capture both streams as `stdout`. Here `env` is the whole environment."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.run(command, text=True, check=False, **streams, **options)


@contextmanager
def start_program(
    *command: Any, env: Mapping[str, str] | None = None, log: Path | None = None, **options: Any
) -> Iterator[subprocess.Popen[Any]]:
    """Run it during the block, and then kill it. Both streams are appended to `log`, if given."""
    with ExitStack() as stack:
        options.setdefault("stdin", subprocess.DEVNULL)
        if log is not None:
            options["stdout"] = options["stderr"] = stack.enter_context(log.open("ab"))
        process = subprocess.Popen(command, env=server_environment(env), **options)
        stack.enter_context(process)
        stack.callback(process.kill)
        yield process
