"""A value as text, JSON, YAML, a hex dump or a Kubernetes object, and the diff of two such."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from difflib import SequenceMatcher
from functools import cached_property
from itertools import takewhile, zip_longest
from operator import eq
from typing import Any

from kvorum.console.json_yaml import json_as_yaml
from kvorum.ops.deploy.pods import as_yaml
from kvorum.ops.keys.kubernetes import ENCRYPTED, decode, is_secret, parse_object, to_serializable
from kvorum.ops.keys.kubernetes_schema import MAGIC
from kvorum.proto.kv_pb2 import KeyValue

FORMATS = ("kubernetes", "json", "yaml", "text", "hex")
CONTEXT_LINES = 3
INDENTS_MAX = 40
COMPARED_LINES_MAX = 2_000
"""Between the first and the last difference. Matching takes quadratic time."""
_PRINTABLE = bytes(byte if 32 <= byte < 127 else ord(".") for byte in range(256))
_SECRETS_PREFIXES = (b"/registry/secrets/", b"/kubernetes.io/secrets/")
_CONTROL = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")
_JSON_TOKEN = re.compile(r'"(?:[^"\\]+|\\.)*+"|\[\s*\]|\{\s*\}|[][{},:]|[^][{},:"\s]+')

Line = tuple[int, str]
"""A line number and the text."""
Row = tuple[bool, Line | None, Line | None]
"""Whether it changed, the old line and the new one. A row without lines stands for omitted ones."""


def is_hidden(kv: KeyValue) -> bool:
    """Return whether a value is a Kubernetes Secret, or is stored unencrypted where those are."""
    is_placed = kv.key.startswith(_SECRETS_PREFIXES) and not kv.value.startswith(ENCRYPTED)
    return (is_placed and bool(kv.value)) or is_secret(kv.value)


def editable_text(data: bytes) -> str | None:
    """Return a value as text, if the editor can give the same bytes back.

    A text area turns every line ending into LF, so all must be LF, or all CRLF. NUL marks binary.
    """
    is_uniform = b"\r" not in data or data.count(b"\r") == data.count(b"\r\n") == data.count(b"\n")
    return _decoded(data) if is_uniform and b"\0" not in data else None


def _decoded(data: bytes) -> str | None:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None


def indented(document: str) -> str:
    """Indent valid JSON. Parsing it instead would round numbers and drop duplicate names."""
    parts, depth = [], 0
    for token in _JSON_TOKEN.findall(document):
        depth += (token in {"[", "{"}) - (token in {"]", "}"})
        newline = "\n" + "  " * min(depth, INDENTS_MAX)
        if token in {"[", "{", ","}:
            parts.append(token + newline)
        elif token in {"]", "}"}:
            parts.append(newline + token)
        else:
            parts.append(": " if token == ":" else token)
    return "".join(parts)


class Value:
    """A stored value. A Kubernetes Secret has only its masked form, unless `reveal` is set."""

    def __init__(self, kv: KeyValue, *, reveal: bool) -> None:
        self.data, self._reveal = kv.value, reveal
        self.is_hidden = not reveal and is_hidden(kv)

    @cached_property
    def formats(self) -> list[str]:
        """The formats that apply, best first."""
        if self.is_hidden:
            return ["kubernetes"]
        is_object = self.data.startswith((MAGIC, ENCRYPTED)) or parse_object(self.data)
        formats = ["kubernetes"] if is_object else []
        if self._json is not None:
            formats += ["json", "yaml"]
        text = _decoded(self.data)
        is_text = text is not None and not _CONTROL.search(text)
        return formats + (["text", "hex"] if is_text else ["hex", "text"])

    @cached_property
    def _json(self) -> Any:
        try:
            document = json.loads(self.data.decode())
        except (ValueError, RecursionError):
            return None
        return document if isinstance(document, dict | list) else None

    def render(self, form: str) -> str:
        """Return the value in one of its `formats`."""
        if self.is_hidden and not is_secret(self.data):
            return "(hidden)"  # in a format whose fields cannot be masked
        if form == "kubernetes":
            return as_yaml(to_serializable(decode(self.data), secrets=self._reveal))
        if form == "json":
            return indented(self.data.decode())
        if form == "yaml":
            return json_as_yaml(self.data.decode())
        if form == "text":
            return self.data.decode(errors="backslashreplace")
        rows = ((at, self.data[at : at + 16]) for at in range(0, len(self.data), 16))
        return "\n".join(
            f"{at:08x}  {row.hex(' '):47}  {row.translate(_PRINTABLE).decode()}" for at, row in rows
        )


def side_by_side(before: str, after: str) -> Iterator[Row]:
    """Yield the rows of a line diff: the changes, with some unchanged lines around each."""
    old, new = (text.split("\n") if text else [] for text in (before, after))
    blocks = _blocks(old, new)
    if not any(is_changed for is_changed, _, _ in blocks):
        return
    for is_changed, left, right in blocks:
        rows: list[Row] = [
            (is_changed, _line(old, one), _line(new, other))
            for one, other in zip_longest(left, right)
        ]
        if not is_changed and len(rows) > 2 * CONTEXT_LINES + 1:
            rows[CONTEXT_LINES:-CONTEXT_LINES] = [(False, None, None)]
        yield from rows


def _blocks(old: list[str], new: list[str]) -> list[tuple[bool, range, range]]:
    """Partition both texts into blocks: whether it changed, and its line indexes in each."""
    head = _count_equal(old, new)
    tail = _count_equal(old[head:][::-1], new[head:][::-1])
    left, right = range(head, len(old) - tail), range(head, len(new) - tail)
    middle = [(True, left, right)]
    if max(len(left), len(right)) <= COMPARED_LINES_MAX:
        matcher = SequenceMatcher(None, old[head : left.stop], new[head : right.stop])
        middle = [
            (tag != "equal", left[a:b], right[c:d]) for tag, a, b, c, d in matcher.get_opcodes()
        ]
    ends = range(left.stop, len(old)), range(right.stop, len(new))
    return [(False, range(head), range(head)), *middle, (False, *ends)]


def _count_equal(old: list[str], new: list[str]) -> int:
    return sum(takewhile(bool, map(eq, old, new)))


def _line(lines: list[str], index: int | None) -> Line | None:
    return None if index is None else (index + 1, lines[index])
