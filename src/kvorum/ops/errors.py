"""How an operation on a cluster tells what it does, and how it ends early."""

from __future__ import annotations

from collections.abc import Callable

from kvorum.errors import KvorumError

Say = Callable[[str], None]
"""Told of each step, in a sentence for a person."""


class OperationError(KvorumError):
    """An operation could not be done, or not to its end; the text says how far it is."""


class RefusedError(KvorumError):
    """What was asked for would harm the cluster. Nothing was changed.

    Args:
        reason: what would happen.
        instead: what to do instead.
    """

    def __init__(self, reason: str, instead: str) -> None:
        super().__init__(f"{reason}. {instead}" if instead else reason)
        self.reason, self.instead = reason, instead
