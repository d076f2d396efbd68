"""Running the commands that the console shows, as a user who pastes them into a shell."""

import shlex

from tests.support.ops_cli import KVORUM
from tests.support.programs import run_program


def run_commands(text: str) -> None:
    script = f'set -e; kvorum() {{ {shlex.join(KVORUM)} "$@"; }}\n{text}'
    done = run_program("bash", "-c", script, input=b"", text=False)
    assert done.returncode == 0, done.stderr[-2000:]
