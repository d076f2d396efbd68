"""Error and signal handling for the `kvorum` commands that need no running cluster."""

from collections.abc import Iterator
from contextlib import contextmanager

from kvorum.cli.etcdutl.file_work import describe
from kvorum.cli.kvorum.reporting import Outcome, refusal
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.interrupts import cleanup_on_signal
from kvorum.errors import ConfigError, KvorumError
from kvorum.ops.operation.errors import RefusedError


@contextmanager
def offline() -> Iterator[None]:
    """Map errors to the exit codes of `runner`. On a signal, clean up and die of it.

    Raises:
        CommandError: the work failed; the code is an `Outcome`.
    """
    with cleanup_on_signal():
        try:
            yield
        except RefusedError as error:
            raise refusal(error) from None
        except (KvorumError, OSError) as error:
            is_usage_error = isinstance(error, ConfigError)
            code = Outcome.WRONG_USE if is_usage_error else Outcome.FAILED
            raise CommandError(code, describe(error)) from None
