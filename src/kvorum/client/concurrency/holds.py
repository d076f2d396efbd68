"""What locks and elections share: they act only through the holds that they return."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar


class HoldSource:
    """A lock or an election. Asking it for an attribute of its holds is explained in the error."""

    _of_hold: ClassVar[tuple[str, ...]]

    if not TYPE_CHECKING:  # or a type checker would accept any attribute

        def __getattr__(self, name: str) -> object:
            if name in self._of_hold:
                raise AttributeError(
                    f"{type(self).__name__} has no {name!r}: keep the hold that acquire(),"
                    f" campaign() or `with ... as hold` gives you, and use hold.{name}"
                )
            return object.__getattribute__(self, name)
