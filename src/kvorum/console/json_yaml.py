"""JSON in YAML's block style, with every number and duplicate name as it was written.

A YAML library would round numbers and drop duplicates, and takes ten times as long.
"""

import json
import re
from typing import Any

from kvorum.ops.formats.exact_json import Number, read_json

_PLAIN = re.compile(
    r"(?!(?i:[yn]|yes|no|on|off|true|false|null)\Z)[A-Za-z_/][\w./@-]*( [\w./@-]+)*"
)
"""The strings that no version of YAML takes for anything else."""
_SPACES_AND_JOINERS = re.compile("[\xa0\u200c\u200d\u202f\u3000]")
"""Not printable to Python, but ordinary in French, Persian, Hindi or Japanese."""
_NAME_CHARS_MAX = 1000
"""YAML allows 1,024 characters before the colon."""


def json_as_yaml(document: str) -> str:
    """Convert a valid JSON object or array.

    Raises:
        RecursionError: It is nested too deeply.
    """
    return "".join(f"{line}\n" for line in _lines(read_json(document)))


def _lines(value: Any) -> list[str]:
    lines = []
    if isinstance(value, list) and value:
        for item in value:
            first, *rest = _lines(item)
            lines += [f"- {first}", *_indented(rest)]
    elif isinstance(value, dict) and value:
        for name, child in value.items():
            lines += _entry(_scalar(name), child)
    elif _is_block(value):
        lines = ["|" if value.endswith("\n") else "|-", *value.removesuffix("\n").split("\n")]
    else:
        lines = [_scalar(value)]
    return lines


def _entry(name: str, value: Any) -> list[str]:
    """Return the lines of one `name: value` of a mapping. A long name needs YAML's `?` form."""
    lines = _lines(value)
    *before, head = [f"{name}:"] if len(name) <= _NAME_CHARS_MAX else [f"? {name}", ":"]
    if value and isinstance(value, list | dict):
        return [*before, head, *(lines if isinstance(value, list) else _indented(lines))]
    return [*before, f"{head} {lines[0]}", *_indented(lines[1:])]


def _indented(lines: list[str]) -> list[str]:
    return [line and f"  {line}" for line in lines]


def _is_block(value: Any) -> bool:
    """Return whether a value is a text of several lines that a literal block preserves."""
    return (
        isinstance(value, str)
        and "\n" in value
        and not value[0].isspace()
        and not value.endswith("\n\n")
        and _is_readable(value.replace("\n", ""))
    )


def _is_readable(text: str) -> bool:
    return _SPACES_AND_JOINERS.sub("", text).isprintable()


def _scalar(value: Any) -> str:
    if not isinstance(value, str):
        return value.text if isinstance(value, Number) else json.dumps(value)
    if _PLAIN.fullmatch(value):
        return value
    quoted = json.dumps(value, ensure_ascii=False)
    if _is_readable(quoted):
        return quoted
    return "".join(char if _is_readable(char) else f"\\U{ord(char):08x}" for char in quoted)
