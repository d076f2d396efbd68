"""Characters that a browser hides, or reorders a text for."""

import re
from typing import Final

CONTROL: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")
INVISIBLE: Final = re.compile(
    rf"{CONTROL.pattern}|\r(?!\n)|[\u061c\u200b\u200e\u200f\u202a-\u202e\u2060\u2066-\u2069]"
)


def visible(text: str) -> str:
    """Escape the `INVISIBLE` characters as JSON does, and YAML within double quotes."""
    return INVISIBLE.sub(lambda match: f"\\u{ord(match[0]):04x}", text)
