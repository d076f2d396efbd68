"""Pins: each keeps the rows of a revision, and of all later ones, from being compacted.

Whatever reads in steps holds a pin, and releases it explicitly. A compaction waits for older pins,
but not for ever, because meanwhile the database grows towards its quota. After `WAIT_S_MAX` it
revokes them. So a holder looks at `is_revoked` before each step.
"""

from typing import Final

WAIT_S_MAX: Final = 60.0


class Pin:
    """One holder's claim on a revision."""

    __slots__ = ("_pins", "is_revoked", "revision")

    def __init__(self, pins: Pins, revision: int) -> None:
        self._pins = pins
        self.revision = revision
        self.is_revoked = False
        """A compaction has stopped waiting, so rows may be missing."""

    def release(self) -> None:
        """Let compactions proceed. Idempotent."""
        self._pins.discard(self)


class Pins:
    """The pins of a store. There may be one for each of 100,000 reads, but few revisions."""

    __slots__ = ("_by_revision",)

    def __init__(self) -> None:
        self._by_revision: dict[int, set[Pin]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._by_revision.values()))

    def add(self, revision: int) -> Pin:
        pin = Pin(self, revision)
        self._by_revision.setdefault(revision, set()).add(pin)
        return pin

    def discard(self, pin: Pin) -> None:
        pins = self._by_revision.get(pin.revision)
        if pins is not None:
            pins.discard(pin)
            if not pins:
                del self._by_revision[pin.revision]

    def has_before(self, revision: int) -> bool:
        """Return whether a compaction at `revision` has to wait."""
        return min(self._by_revision, default=revision) < revision

    def revoke_before(self, revision: int) -> None:
        for older in [pinned for pinned in self._by_revision if pinned < revision]:
            for pin in self._by_revision.pop(older):
                pin.is_revoked = True
