import subprocess
import sys
import threading

import pytest

from kvorum.runtime import threads
from kvorum.runtime.threads import start_call
from tests.support.waiting import TIMEOUT_S


def test_calls_above_the_limit_fail_unless_they_join(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threads, "_running", {})
    monkeypatch.setattr(threads, "THREADS_MAX", 1)
    release = threading.Event()
    first = start_call(release.wait, TIMEOUT_S)
    assert start_call(release.wait, TIMEOUT_S) is first
    with pytest.raises(OSError, match="waiting for DNS"):
        start_call(int)
    release.set()
    assert first.result(TIMEOUT_S)
    assert start_call(int).result(TIMEOUT_S) == 0


def test_running_call_delays_neither_a_forked_child_nor_the_exit() -> None:
    program = """
import os, threading
from kvorum.runtime.threads import start_call
parent = os.getpid()
def look_up():
    return os.getpid() != parent or threading.Event().wait()
start_call(look_up)
if not os.fork():
    os._exit(not start_call(look_up).result(30))
raise SystemExit(os.waitstatus_to_exitcode(os.wait()[1]))
"""
    subprocess.run([sys.executable, "-Wignore", "-c", program], timeout=TIMEOUT_S, check=True)
