"""The progress bar is for people at a terminal, and for nobody else."""

import os
import pty
import sys
from contextlib import suppress

import pytest

from kvorum.cli.shared.progress import DELAY_S
from tests.support.programs import run_program, start_program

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


def read_to_end(master: int) -> bytes:
    """Read all that a terminal shows, and close it."""
    seen = b""
    with suppress(OSError):  # how Linux tells that the other end was closed
        while data := os.read(master, 65536):
            seen += data
    os.close(master)
    return seen


def on_terminal(pause_s: float) -> bytes:
    master, slave = pty.openpty()
    command = sys.executable, "-c", WORK.format(pause_s=pause_s)
    env = {"TERM": "xterm", "COLUMNS": "100"}
    with start_program(*command, env=env, stdin=slave, stdout=slave, stderr=slave) as process:
        os.close(slave)
        seen = read_to_end(master)
        assert process.wait(30) == 0
    return seen


def test_progress_bar_is_drawn_on_terminal_and_erased() -> None:
    seen = on_terminal(LONG_S)
    assert b"Copying" in seen
    assert b"MB" in seen
    tail = seen[seen.rindex(b"Copying") :]
    assert b"\x1b[2K" in tail  # the line of the bar was erased
    assert tail.endswith(b"done\r\n")
    (logged,) = [part for part in seen.split(b"\n") if b"\thalf\t" in part]
    assert b"Copying" not in logged.rpartition(b"\r\x1b[2K")[2], "it shares the bar's line"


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
