"""A value as text, JSON, YAML, a hex dump or a Kubernetes object."""

import re
from functools import cached_property
from typing import Any

from kvorum.console.json_yaml import json_as_yaml
from kvorum.ops.deploy.pods import as_yaml
from kvorum.ops.formats.exact_json import read_json
from kvorum.ops.formats.invisible import CONTROL, visible
from kvorum.ops.keys.kubernetes import decode, is_object, is_secret, to_serializable
from kvorum.proto.kv_pb2 import KeyValue

FORMATS = ("kubernetes", "json", "yaml", "text", "hex")
INDENTS_MAX = 40
_PRINTABLE = bytes(byte if 32 <= byte < 127 else ord(".") for byte in range(256))
_JSON_TOKEN = re.compile(r'"(?:[^"\\]+|\\.)*+"|\[\s*\]|\{\s*\}|[][{},:]|[^][{},:"\s]+')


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
        self.data, self._kv, self._reveal = kv.value, kv, reveal
        self.is_hidden = not reveal and is_secret(kv)

    @cached_property
    def formats(self) -> list[str]:
        """The formats that apply, best first."""
        if self.is_hidden:
            return ["kubernetes"]
        formats = ["kubernetes"] if is_object(self._kv) else []
        if self._json is not None:
            formats += ["json", "yaml"]
        text = _decoded(self.data)
        is_text = text is not None and not CONTROL.search(text)
        return formats + (["text", "hex"] if is_text else ["hex", "text"])

    @cached_property
    def _json(self) -> Any:
        try:
            document = read_json(self.data.decode())
        except ValueError, RecursionError:
            return None
        return document if isinstance(document, dict | list) else None

    def render(self, form: str) -> str:
        """Return the value in one of its `formats`."""
        if self.is_hidden and not (is_object(self._kv) or self._json):
            return "(hidden)"  # in a format whose fields cannot be masked
        if form == "kubernetes":
            document = to_serializable(decode(self._kv), secrets=self._reveal)
            return as_yaml(document, allow_unicode=True)
        if form == "json":
            return visible(indented(self.data.decode()))
        if form == "yaml":
            return json_as_yaml(self.data.decode())
        if form == "text":
            return visible(self.data.decode(errors="backslashreplace"))
        rows = ((at, self.data[at : at + 16]) for at in range(0, len(self.data), 16))
        return "\n".join(
            f"{at:08x}  {row.hex(' '):47}  {row.translate(_PRINTABLE).decode()}" for at, row in rows
        )
