"""JSON that is read and written without changing a number or dropping a repeated name."""

import json
import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

DIGITS_MAX = 100
"""A longer integer stays text: converting it takes quadratic time."""


@dataclass(frozen=True, slots=True)
class Number:
    """A number that Python would write differently."""

    text: str

    def __repr__(self) -> str:
        return self.text


class Shadowed(str):
    """A name that is used again later in its object. As in Go, a lookup finds only the last."""

    position: int

    def __eq__(self, other: object) -> bool:
        is_alike = isinstance(other, Shadowed) and self.position == other.position
        return is_alike and str(self) == str(other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash((str(self), self.position))


def as_dict(pairs: Iterable[tuple[str, Any]]) -> dict[str, Any]:
    """Return a dictionary with all pairs, in their order."""
    listed = list(pairs)
    if len(plain := dict(listed)) == len(listed):
        return plain
    last = {name: at for at, (name, _) in enumerate(listed)}
    counts: dict[str, int] = {}
    result: dict[str, Any] = {}
    for at, (name, value) in enumerate(listed):
        if at == last[name]:
            result[name] = value
        else:
            shadowed = Shadowed(name)
            shadowed.position = counts[name] = counts.get(name, 0) + 1
            result[shadowed] = value
    return result


def read_json(text: str | bytes) -> Any:
    """Parse like `json.loads`. What that would change becomes a `Number` or a `Shadowed` name."""
    return json.loads(
        text, object_pairs_hook=as_dict, parse_int=_int, parse_float=_float, parse_constant=Number
    )


def _int(text: str) -> int | Number:
    return Number(text) if text == "-0" or len(text) > DIGITS_MAX else int(text)


def _float(text: str) -> float | Number:
    """YAML would spell an exponent differently, and -0.0 would equal 0.0 in a comparison."""
    is_plain = "e" not in text and text != "-0.0" and repr(float(text)) == text
    return float(text) if is_plain else Number(text)


def write_json(value: Any, default: Callable[[Any], Any] | None = None, **options: Any) -> str:
    """Format like `json.dumps`, also the results of `read_json`."""
    mark = os.urandom(16).hex()  # the encoder takes no raw text, so its quotes are removed later

    def encode(other: Any) -> Any:
        if isinstance(other, Number):
            return f"<{mark}{other.text}{mark}>"
        return (default or json.JSONEncoder().default)(other)

    text = json.dumps(value, default=encode, **options)
    return text.replace(f'"<{mark}', "").replace(f'{mark}>"', "")
