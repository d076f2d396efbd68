"""The errors of cluster operations, and their progress callback."""

from collections.abc import Callable

from kvorum.errors import KvorumError

ProgressCallback = Callable[[str], None]
"""Receives one human-readable line per step."""


class OperationError(KvorumError):
    """An operation failed or is incomplete; the message says how far it got."""


class RefusedError(KvorumError):
    """A safety check rejected an operation that would harm the cluster. Nothing was changed.

    Args:
        reason: what would happen.
        instead: what to do instead; like `reason`, in lower case and without a final period.
    """

    def __init__(self, reason: str, instead: str) -> None:
        super().__init__(f"{reason}; {instead}" if instead else reason)
        self.reason, self.instead = reason, instead


class NotCheckedError(OperationError):
    """An operation has stopped at a check that could not be made. No check has failed."""
