"""`kvorum` as an operator runs it: as a process, on real clusters."""

import atexit
import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from typing import Any

from tests.support.programs import run_program

KVORUM = (sys.executable, "-m", "kvorum.cli.kvorum")
_WITH_MANIFEST = """
import runpy, sys
from kvorum.ops.node import static_pod
static_pod.MANIFEST = sys.argv.pop(1)
runpy.run_module("kvorum.cli.kvorum", run_name="__main__")
"""
KVORUM_ON_NODE = (sys.executable, "-c", _WITH_MANIFEST)
"""Its first argument stands for /etc/kubernetes/manifests/etcd.yaml."""
DEADLINE_S = 120.0
DONE, FAILED, WRONG_USE, REFUSED, NOT_CHECKED = range(5)
STATE = {"XDG_STATE_HOME": tempfile.mkdtemp(prefix="kvorum-state-")}
"""Keeps the record of removed members out of the developer's home."""
atexit.register(shutil.rmtree, STATE["XDG_STATE_HOME"], ignore_errors=True)


def forget_journals() -> None:
    """A later cluster may get the ports of one whose operation a test has interrupted."""
    shutil.rmtree(f"{STATE['XDG_STATE_HOME']}/kvorum/journals", ignore_errors=True)


def kvorum(
    *arguments: str, env: Mapping[str, str] | None = None, typed: str = ""
) -> subprocess.CompletedProcess[str]:
    """One run of `kvorum`; nothing is said about its exit code."""
    return run_program(*KVORUM, *arguments, input=typed, env=STATE | dict(env or {}))


def answer_of(*arguments: str, code: int = DONE, env: Mapping[str, str] | None = None) -> Any:
    """What `kvorum` answers with --output=json; it must end with `code`."""
    done = kvorum(*arguments, "--output=json", env=env)
    assert done.returncode == code, (arguments, done.returncode, done.stdout, done.stderr)
    return json.loads(done.stdout)
