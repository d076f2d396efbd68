"""The backup and restore commands of docs/backups.md and docs/disaster-recovery.md, in order."""

from __future__ import annotations

import contextlib
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from shutil import which
from urllib.request import urlopen

import pytest

from tests.robustness.calls import Calls
from tests.runbook.commands import DOCS
from tests.servers import free_port, server_environment, start_server
from tests.waiting import wait_until

TOOLS = ("age", "age-keygen", "curl", "zstd")
DEADLINE_S = 120.0
STATUS_URL = "http://127.0.0.1:2390"


@pytest.mark.skipif(not all(map(which, TOOLS)), reason=f"one of {', '.join(TOOLS)} is missing")
def test_backup_page_commands_succeed(tmp_path: Path, shell_path: str) -> None:
    recovery = (DOCS / "disaster-recovery.md").read_text()
    # test_member_pages.py runs the section on quorum loss, which comes before the restores.
    text = (DOCS / "backups.md").read_text() + recovery[recovery.index("## Restore a cluster") :]
    status_url = f"http://127.0.0.1:{free_port()}"
    blocks = re.findall(r"```sh( service)?\n(.*?)```", text.replace(STATUS_URL, status_url), re.S)
    assert [bool(kind) for kind, _ in blocks].count(True) == 1
    with start_server() as server, Calls(server.target) as calls, contextlib.ExitStack() as stack:
        for number in range(5):
            calls.put(b"key", b"%d" % number)
        env = server_environment({"PATH": shell_path, "ETCDCTL_ENDPOINTS": server.target})
        for is_service, commands in blocks:
            if is_service:
                stack.enter_context(running(commands, tmp_path, env))
                wait_until(lambda: is_well(status_url), "the service is well")
                continue
            done = subprocess.run(
                ["sh", "-exc", commands],
                cwd=tmp_path,
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=DEADLINE_S,
                check=False,
            )
            assert done.returncode == 0, done.stdout
    assert {path.name for path in (tmp_path / "restored").iterdir()} == {"m1", "m2", "m3"}


@contextlib.contextmanager
def running(command: str, folder: Path, env: dict[str, str]) -> Iterator[None]:
    process = subprocess.Popen(["sh", "-c", f"exec {command}"], cwd=folder, env=env)
    try:
        yield
    finally:
        process.terminate()
        assert process.wait(DEADLINE_S) == 0


def is_well(url: str) -> bool:
    try:
        with urlopen(f"{url}/health") as response:
            return bool(response.status == 200)
    except OSError:
        return False
