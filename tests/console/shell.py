"""Running the commands that the console shows, as a user who pastes them into a shell."""

from __future__ import annotations

import shlex
import subprocess

from tests.console.running import DEADLINE_S
from tests.runbook.ops_cli import KVORUM
from tests.servers import server_environment


def run_commands(text: str) -> None:
    script = f'set -e; kvorum() {{ {shlex.join(KVORUM)} "$@"; }}\n{text}'
    done = subprocess.run(
        ["bash", "-c", script],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        env=server_environment(None),
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-2000:]
