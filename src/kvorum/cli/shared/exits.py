"""Exit codes, and the error that carries one.

Source: docs/facts/commands.md, "Exit codes".
"""

from enum import IntEnum


class Exit(IntEnum):
    """Exit codes of etcdctl and etcdutl."""

    SUCCESS = 0
    ERROR = 1
    BAD_CONNECTION = 2
    INVALID_INPUT = 3  # a line typed into txn or watch
    BAD_FEATURE = 4
    INTERRUPTED = 5
    IO = 6
    BAD_ARGS = 128


class CommandError(Exception):
    """Exits a command with `code`, printing `Error: <text>` to stderr unless `text` is None."""

    def __init__(self, code: int, text: str | None) -> None:
        super().__init__(text or "")
        self.code, self.text = code, text


def bad_args(text: str) -> CommandError:
    return CommandError(Exit.BAD_ARGS, text)
