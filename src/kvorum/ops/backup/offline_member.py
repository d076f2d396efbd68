"""Runs the temporary member of backups and recoveries.

It is a child process because the server is a higher layer than `ops`, and so that it neither blocks
the backup service nor leaves memory behind in it.
"""

import os
import subprocess
from pathlib import Path

from kvorum.ops.operation.errors import OperationError
from kvorum.runtime.children import module_command, module_environment


def run_offline_member(*arguments: str | Path, timeout_s: float | None = None) -> str:
    """Run a task of `kvorum.embed.offline_member`, and return the last line of its output.

    Raises:
        OperationError: it failed.
    """
    child_end, own_end = os.pipe()  # it exits when our end is closed, also by kill -9
    try:
        process = subprocess.run(
            [*module_command("kvorum.embed.offline_member"), *arguments],
            env=module_environment(),
            stdin=child_end,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=timeout_s,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise OperationError(f"a temporary member was not ready after {timeout_s:g} s") from None
    finally:
        os.close(child_end)
        os.close(own_end)
    last_line = os.fsdecode(process.stdout).strip().rpartition("\n")[2]
    if process.returncode:
        reason = last_line or f"exit code {process.returncode}"
        raise OperationError(f"a temporary member does not start on the data: {reason}")
    return last_line
