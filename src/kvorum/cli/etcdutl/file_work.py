"""Progress, logging and error handling for operations on data files."""

import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from time import monotonic, sleep
from typing import Final

from kvorum.cli.shared.cobra import Context
from kvorum.cli.shared.exits import CommandError, Exit
from kvorum.cli.shared.interrupts import cleanup_on_signal
from kvorum.cli.shared.progress import ProgressBar
from kvorum.errors import KvorumError, WireError
from kvorum.golang.text import NS_PER_S
from kvorum.logs.logger import Logger
lazy from kvorum.cli.shared.console import console_logger
lazy from kvorum.datadir.inputs import is_in_use

_OF_THE_SERVER: Final = "etcdserver: "
"""The prefix of server error texts."""
POLL_S: Final = 0.05


@dataclass(frozen=True, slots=True)
class Work:
    """The progress bar and logger of an operation."""

    bar: ProgressBar
    log: Logger


@contextmanager
def working(title: str) -> Iterator[Work]:
    """Wrap a `kvorum.datadir` operation. On a signal, clean up and then die of that signal.

    Raises:
        CommandError: The operation failed (exit code 1).
    """
    with cleanup_on_signal(), ProgressBar(title) as bar:
        try:
            yield Work(bar, console_logger(bar.clear))
        except (KvorumError, OSError) as error:
            raise CommandError(Exit.ERROR, describe(error)) from error


def wait_until_free(call: Context, database: Path) -> None:
    """Wait up to `--timeout` for a member to release the database. Does not fail on timeout."""
    limit_s = call.get_int("timeout") / NS_PER_S or math.inf
    started_s = monotonic()
    with suppress(OSError):  # opening the file will report the error
        while is_in_use(database) and monotonic() - started_s < limit_s:
            sleep(POLL_S)


def describe(error: KvorumError | OSError) -> str:
    """Format a `kvorum.datadir` error for the user."""
    if isinstance(error, WireError):
        return error.message.removeprefix(_OF_THE_SERVER)
    if isinstance(error, OSError):
        reason = (error.strerror or str(error)).lower()
        return f"{error.filename}: {reason}" if error.filename else reason
    return str(error)
