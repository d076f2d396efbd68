"""The result of every comparison of data: same, diverged or unknown."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from typing import Final


class VerdictKind(Enum):
    """What a comparison has shown. Callers must take `UNKNOWN` for neither of the others."""

    SAME = "same"
    DIVERGED = "diverged"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Verdict:
    """An outcome, with what differs or why that is unknown."""

    outcome: VerdictKind
    reason: str = ""

    @classmethod
    def diverged(cls, reason: str) -> Verdict:
        return cls(VerdictKind.DIVERGED, reason)

    @classmethod
    def unknown(cls, reason: str) -> Verdict:
        return cls(VerdictKind.UNKNOWN, reason)

    @property
    def is_same(self) -> bool:
        return self.outcome is VerdictKind.SAME

    @property
    def is_diverged(self) -> bool:
        return self.outcome is VerdictKind.DIVERGED


SAME: Final = Verdict(VerdictKind.SAME)

Item = tuple[bytes, object]
"""The name of a key, lease, user or role, and what is stored under it."""


def first_difference(
    kind: str, first: Iterable[Item], second: Iterable[Item], labels: tuple[str, str]
) -> Verdict:
    """Compare two streams that are sorted by name, and name the first item that differs.

    For the message, `kind` says what the items are, such as `key`, and `labels` names both sides.
    """
    lefts, rights = iter(first), iter(second)
    while True:
        left, right = next(lefts, None), next(rights, None)
        if left != right:
            return describe_difference(kind, left, right, labels)
        if left is None:
            return SAME


def describe_difference(
    kind: str, left: Item | None, right: Item | None, labels: tuple[str, str]
) -> Verdict:
    """Describe the first unequal pair of two sorted streams; None is the end of a stream."""
    name = min(item[0] for item in (left, right) if item is not None)
    text = f"{kind} {name.decode(errors='backslashreplace')!r}"
    if right is None or right[0] != name:
        return Verdict.diverged(f"{labels[1]} lacks the {text}, which {labels[0]} has")
    if left is None or left[0] != name:
        return Verdict.diverged(f"{labels[0]} lacks the {text}, which {labels[1]} has")
    return Verdict.diverged(f"the {text} differs between {labels[0]} and {labels[1]}")
