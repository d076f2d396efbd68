"""Running the commands that the console shows, as a user who pastes them into a shell."""

from __future__ import annotations

import shlex

from tests.programs import run_program
from tests.runbook.ops_cli import KVORUM


def run_commands(text: str) -> None:
    script = f'set -e; kvorum() {{ {shlex.join(KVORUM)} "$@"; }}\n{text}'
    done = run_program("bash", "-c", script, input=b"", text=False)
    assert done.returncode == 0, done.stderr[-2000:]
