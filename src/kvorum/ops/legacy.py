"""JSON fields of earlier releases, which scripts may still read (docs/compatibility.md)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def with_legacy_fields(document: Mapping[str, Any], **legacy: str) -> dict[str, Any]:
    """Return `document` with each field in `legacy` repeated under its former name."""
    return {**document, **{former: document[name] for name, former in legacy.items()}}
