"""Passwords that are typed on a terminal."""

import os
import pty
import select
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.servers import server_environment
from tests.support.waiting import wait_until
from tests.unit.cli.etcdctl.test_program import etcdctl

DEADLINE_S = 60.0


class Terminal:
    """An `etcdctl user add ann` that is started on a terminal."""

    def __init__(self) -> None:
        self._master, self._slave = pty.openpty()
        self.process = subprocess.Popen(
            ["setsid", "--ctty", sys.executable, "-m", "kvorum.cli.etcdctl", "user", "add", "ann"],
            stdin=self._slave,
            stdout=self._slave,
            stderr=subprocess.PIPE,
            env=server_environment(),
        )
        self.shown = b""

    def read_until(self, text: bytes) -> None:
        while text not in self.shown:
            ready, _, _ = select.select([self._master], [], [], DEADLINE_S)
            assert ready, self.shown
            self.shown += os.read(self._master, 4096)

    def type(self, text: bytes) -> None:
        os.write(self._master, text)

    @property
    def echoes(self) -> bool:
        return bool(termios.tcgetattr(self._slave)[3] & termios.ECHO)

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()
        os.close(self._master)
        os.close(self._slave)


@pytest.fixture
def terminal() -> Iterator[Terminal]:
    terminal = Terminal()
    yield terminal
    terminal.close()


def test_password_is_prompted_twice_without_echo(terminal: Terminal) -> None:
    terminal.read_until(b"Password of ann: ")
    terminal.type(b"s3cret\n")
    terminal.read_until(b"Type password of ann again for confirmation: ")
    terminal.type(b"other\n")
    _, errors = terminal.process.communicate(timeout=DEADLINE_S)
    assert terminal.process.returncode == 128
    assert errors == b"Error: given passwords are different\n"
    assert b"s3cret" not in terminal.shown
    assert terminal.echoes


def test_ctrl_c_restores_terminal_mode(terminal: Terminal) -> None:
    terminal.read_until(b"Password of ann: ")
    assert not terminal.echoes
    # Python would notice a signal that arrives just before the read only after it.
    status = Path(f"/proc/{terminal.process.pid}/status")
    wait_until(lambda: "sleeping" in status.read_text(), "it reads")
    terminal.process.send_signal(signal.SIGINT)
    assert terminal.process.wait(DEADLINE_S) == -signal.SIGINT
    assert terminal.echoes


@pytest.mark.parametrize(
    ("typed", "error"), [(b"\x04", b"empty password"), (b"\xff\n", b"is not valid UTF-8")]
)
def test_unusable_input_is_a_usage_error(terminal: Terminal, typed: bytes, error: bytes) -> None:
    terminal.read_until(b"Password of ann: ")
    terminal.type(typed)
    assert error in terminal.process.communicate(timeout=DEADLINE_S)[1]
    assert (terminal.process.returncode, terminal.echoes) == (128, True)


def test_empty_stdin_password_is_rejected() -> None:
    for command in ("add", "passwd"):
        done = etcdctl("user", command, "a", "--interactive=0")
        hint = "; for a user without one, use --no-password" if command == "add" else ""
        assert (done.returncode, done.stderr) == (128, f"Error: empty password{hint}\n")
