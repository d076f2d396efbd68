"""Password input from a terminal or a pipe. A password is never echoed or put in an error.

Surrounding whitespace is stripped, as in stock etcdctl: a pipe may add a newline.
"""

from __future__ import annotations

import os
import select
import signal
import sys
from collections.abc import Callable

from kvorum.cli.shared.exits import bad_args
from kvorum.cli.shared.stdio import read_stdin, stdin, write_text
from kvorum.golang.quote import to_text


def prompt_password(prompt: str) -> str:
    """Prompt for a password, with terminal echo off.

    Ctrl-C still kills the process by its signal, but only after the terminal has been restored.
    """
    if sys.platform == "win32":
        from getpass import getpass  # noqa: PLC0415

        return getpass(prompt).strip() if os.isatty(0) else _prompt(prompt, read_piped)
    import termios  # noqa: PLC0415 - rarely needed

    try:
        before = termios.tcgetattr(0)
    except termios.error:  # no terminal
        return _prompt(prompt, read_piped)
    silent = [*before]
    silent[3] &= ~termios.ECHO
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        termios.tcsetattr(0, termios.TCSADRAIN, silent)
        return _prompt(prompt, _read_typed)
    except KeyboardInterrupt:
        pass
    finally:
        termios.tcsetattr(0, termios.TCSADRAIN, before)
        signal.signal(signal.SIGINT, handler)
    signal.raise_signal(signal.SIGINT)
    raise KeyboardInterrupt


def _prompt(prompt: str, read: Callable[[], str]) -> str:
    write_text(prompt)
    password = read()
    write_text("\n")
    return password


def _read_typed() -> str:
    """Return the terminal's next line; at EOF, what there is of it.

    Python runs a signal's handler between bytecodes. A signal that arrives just before a blocking
    read does not interrupt it, so Ctrl-C would have no effect until Enter. Hence the timeout.
    """
    line = bytearray()
    while not line.endswith(b"\n"):
        if select.select([0], [], [], 0.1)[0]:
            if not (byte := read_stdin(1)):
                break
            line += byte
    return to_text(bytes(line)).strip()


def prompt_new_password(user: str) -> str:
    """Prompt for a user's new password and its confirmation.

    Raises:
        CommandError: the password is empty, or the two differ.
    """
    password = prompt_password(f"Password of {user}: ")
    if not password:
        raise bad_args("empty password")
    if prompt_password(f"Type password of {user} again for confirmation: ") != password:
        raise bad_args("given passwords are different")
    return password


def read_piped() -> str:
    """Return the next line of stdin without prompting; empty at EOF."""
    return to_text(stdin().readline()).strip()
