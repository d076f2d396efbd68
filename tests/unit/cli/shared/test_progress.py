"""The progress bar is for people at a terminal, and for nobody else."""

from __future__ import annotations

import os
import pty
import subprocess
import sys

import pytest

from kvorum.cli.shared.progress import DELAY_S
from tests.programs import run_program
from tests.servers import server_environment

WORK = """
from kvorum.cli.shared import progress
from kvorum.cli.shared.console import console_logger
from kvorum.cli.shared.progress import ProgressBar
now_s = 0.0
progress.monotonic = lambda: now_s
with ProgressBar("Copying") as bar:
    log = console_logger(bar.clear)
    for done in range(0, 101, 20):
        bar.report(done << 20, 100 << 20)
        now_s += {pause_s}
    log.info("half", done=1)
    bar.report(100 << 20, 100 << 20)
print("done")
"""
LONG_S, SHORT_S = DELAY_S / 3, 0.0


def on_terminal(pause_s: float) -> bytes:
    master, slave = pty.openpty()
    process = subprocess.Popen(
        [sys.executable, "-c", WORK.format(pause_s=pause_s)],
        stdin=slave,
        stdout=slave,
        stderr=slave,
        env=server_environment({"TERM": "xterm", "COLUMNS": "100"}),
    )
    os.close(slave)
    seen = b""
    try:
        while data := os.read(master, 65536):
            seen += data
    except OSError:
        pass  # how Linux tells that the other end was closed
    finally:
        os.close(master)
        assert process.wait(30) == 0
    return seen


def test_progress_bar_is_drawn_on_terminal_and_erased() -> None:
    seen = on_terminal(LONG_S)
    assert b"Copying" in seen
    assert b"MB" in seen
    tail = seen[seen.rindex(b"Copying") :]
    assert b"\x1b[2K" in tail  # the line of the bar was erased
    assert tail.endswith(b"done\r\n")


def test_log_line_does_not_share_the_bars_line() -> None:
    (line,) = [part for part in on_terminal(LONG_S).split(b"\n") if b"\thalf\t" in part]
    assert b"Copying" not in line.rpartition(b"\r\x1b[2K")[2]


def test_progress_bar_is_omitted_for_short_work() -> None:
    seen = on_terminal(SHORT_S)
    assert b"Copying" not in seen
    assert seen.endswith(b"done\r\n")


@pytest.mark.parametrize("closed", [False, True])
def test_progress_bar_is_omitted_in_a_pipe(closed: bool) -> None:
    redirect = "2>&-" if closed else ""
    done = run_program(
        "sh",
        "-c",
        f'exec "$@" {redirect}',
        "sh",
        sys.executable,
        "-c",
        WORK.format(pause_s=LONG_S),
        text=False,
    )
    assert (done.returncode, done.stdout) == (0, b"done\n")
    assert b"Copying" not in done.stderr
    assert (b"\thalf\t" in done.stderr) is not closed
