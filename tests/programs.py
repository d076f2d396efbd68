"""Runs a program to its end, on this build of Kvorum and without the caller's `ETCD_*`."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Mapping
from typing import Any

from tests.servers import server_environment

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
