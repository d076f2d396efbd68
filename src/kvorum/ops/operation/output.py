"""Counts in the messages of commands."""


def pluralize(count: int, singular: str, plural: str = "") -> str:
    """Return `1 segment` or `2 segments`. Pass `plural` if it is not `singular` plus "s"."""
    return f"{count} {singular if count == 1 else plural or f'{singular}s'}"
