"""Commands of `kvorum` that work without a cluster, with the exit codes of those that need one."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from kvorum.cli.etcdutl.file_work import describe
from kvorum.cli.kvorum.runner import Outcome
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.interrupts import cleaning_up
from kvorum.errors import ConfigError, KvorumError


@contextmanager
def offline() -> Iterator[None]:
    """Run the work. Interrupted, it cleans up, and the process dies of the signal.

    Raises:
        CommandError: the work failed, with an Outcome as its code.
    """
    with cleaning_up():
        try:
            yield
        except (KvorumError, OSError) as error:
            wrong = isinstance(error, ConfigError)
            code = Outcome.WRONG_USE if wrong else Outcome.FAILED
            raise CommandError(code, describe(error)) from None
