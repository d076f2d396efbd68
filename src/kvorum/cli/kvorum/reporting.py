"""What a `kvorum` command reports: progress, result and exit code. It needs no client."""

from collections.abc import Mapping
from enum import IntEnum
from typing import Any

from kvorum.cli.shared.cobra import Context
from kvorum.cli.shared.exits import CommandError
from kvorum.cli.shared.stdio import escape, write_error, write_text
from kvorum.ops.formats.exact_json import write_json
from kvorum.ops.operation.errors import RefusedError

FORMS = ("text", "json")


class Outcome(IntEnum):
    """Exit codes of operations."""

    DONE = 0
    FAILED = 1
    WRONG_USE = 2
    REFUSED = 3
    """A safety check failed; nothing was changed."""
    NOT_CHECKED = 4
    """No check failed, but one could not be made."""


def report_progress(text: str) -> None:
    """Write a line to stderr, escaping control characters: it may quote data from a cluster."""
    write_error(f"{escape(text)}\n")


def show(text: str) -> None:
    """Write text to stdout, escaping control characters."""
    write_text(escape(text))


def show_result(call: Context, document: Mapping[str, Any], text: str = "") -> None:
    """Print `document` with --output=json; else `text`, or without one the fields as rows."""
    if call.get_str("output") == "json":
        show(write_json(document, indent=1, ensure_ascii=False) + "\n")
    elif text:
        show(text if text.endswith("\n") else f"{text}\n")
    else:
        width = max(map(len, document), default=0)
        show("".join(f"{name:{width}}  {value}\n" for name, value in document.items()))


def refusal(error: RefusedError) -> CommandError:
    """Return how a command ends that a safety check has refused."""
    instead = f"\nInstead: {error.instead}" if error.instead else ""
    return CommandError(Outcome.REFUSED, f"refused: {error.reason}{instead}")
