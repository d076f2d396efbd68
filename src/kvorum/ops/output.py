"""What commands print: counts in messages, and JSON that earlier releases' scripts can read."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def pluralize(count: int, singular: str, plural: str = "") -> str:
    """Return `1 segment` or `2 segments`. Pass `plural` if it is not `singular` plus "s"."""
    return f"{count} {singular if count == 1 else plural or f'{singular}s'}"


def with_legacy_fields(document: Mapping[str, Any], **legacy: str) -> dict[str, Any]:
    """Return `document` with each field in `legacy` repeated under its former name.

    A renamed field stays available under both names (docs/compatibility.md).
    """
    return {**document, **{former: document[name] for name, former in legacy.items()}}
