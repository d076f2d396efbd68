"""`kvorum doctor` on a member that gets too little CPU time."""

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.ops_cli import answer_of
from tests.support.servers import start_server


@pytest.mark.extended
def test_member_that_is_paused_most_of_the_time_gets_a_warning_and_exit_code_0() -> None:
    over = threading.Event()

    def throttle(pid: int) -> None:
        while not over.wait(0.1):
            os.kill(pid, signal.SIGSTOP)
            over.wait(0.4)
            os.kill(pid, signal.SIGCONT)

    def findings() -> list[dict[str, str]]:
        report = answer_of("doctor", f"--endpoints={server.target}")
        return [one for one in report["findings"] if one["check"] == "event loop"]

    with start_server() as server, ThreadPoolExecutor(1) as pool:
        assert not findings()
        throttling = pool.submit(throttle, server.pid)
        try:
            [finding] = findings()
        finally:
            over.set()
        throttling.result()
    assert (finding["severity"], finding["value"].split()[0]) == ("warning", "stalled")
