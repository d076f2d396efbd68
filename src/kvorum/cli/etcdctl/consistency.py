"""`--consistency`: linearizable or serializable reads."""

from kvorum.cli.shared.exits import CommandError, Exit

CONSISTENCIES = ("l", "s")
CONSISTENCY_TEXT = "l for a linearizable read, s for a serializable (local, possibly stale) read"


def is_serializable(value: str) -> bool:
    """Return whether `value` selects a serializable read.

    Raises:
        CommandError: The value is neither `l` nor `s`.
    """
    if value not in CONSISTENCIES:
        raise CommandError(Exit.BAD_FEATURE, f'unknown consistency flag "{value}"')
    return value == "s"
