"""Names the rare states that a search has to reach, and counts them.

The module that notices a state declares it, and reports each occurrence to `Kernel.reach`.
"""

from __future__ import annotations

DECLARED: dict[str, bool] = {}
"""Each situation, and whether it is a state that a fault can hit."""


def situation(name: str, *, pairs: bool = False) -> str:
    """Declare a situation.

    Args:
        name: what happens.
        pairs: it lasts for a moment, in which an election, a partition and a power loss must
            each occur too.
    """
    DECLARED[name] = pairs
    return name
