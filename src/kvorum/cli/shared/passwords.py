"""Password input from a terminal or a pipe. A password is never echoed or put in an error.

Surrounding whitespace is stripped, as in stock etcdctl: a pipe may add a newline.
"""

import os
import signal
lazy from getpass import getpass

from kvorum.cli.shared.exits import bad_args
from kvorum.cli.shared.stdio import stdin, write_text
from kvorum.golang.quote import to_text


def prompt_password(prompt: str) -> str:
    """Prompt for a password, with terminal echo off.

    Ctrl-C still kills the process by its signal, but only after the terminal has been restored.
    """
    if not os.isatty(0):  # stdin is not a terminal
        write_text(prompt)
        password = read_piped()
        write_text("\n")
        return password
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        return getpass(prompt).strip()
    except EOFError:
        return ""
    except UnicodeDecodeError:
        raise bad_args("the password is not valid UTF-8") from None
    except KeyboardInterrupt:
        signal.signal(signal.SIGINT, handler)
        signal.raise_signal(signal.SIGINT)
        raise
    finally:
        signal.signal(signal.SIGINT, handler)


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
