"""Keys and values as `kvorum keys` prints them: for people, and for programs."""

from __future__ import annotations

import base64
import difflib
from collections.abc import Iterator, Sequence

from kvorum.cli.shared.cobra import Call
from kvorum.errors import ConfigError
from kvorum.golang.quote import quote, to_bytes
from kvorum.ops.keys.reader import Range
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

SHOWN_CHARS = 60


def only_word(call: Call, what: str) -> bytes:
    """The argument of a command that needs just one."""
    if len(call.words) != 1 or not call.words[0]:
        raise ConfigError(f"say {what}")
    return to_bytes(call.words[0])


def prefix_of(call: Call) -> Range:
    """The keys that begin with the argument; without one, all."""
    if len(call.words) > 1:
        raise ConfigError("give one prefix, or none for all keys")
    return prefix_range(to_bytes(call.words[0]) if call.words else b"")


def shown(text: bytes) -> str:
    """Bytes for a person: as they are, if they can be printed, or else quoted."""
    quoted = quote(text)
    plain = quoted[1:-1]
    return plain if to_bytes(plain) == text and plain == plain.strip() and plain else quoted


def shortened(value: bytes) -> str:
    """The beginning of a value, quoted."""
    text = quote(value[: 4 * SHOWN_CHARS])
    if len(value) <= 4 * SHOWN_CHARS and len(text) <= SHOWN_CHARS:
        return text
    return f"{text[:SHOWN_CHARS]}… ({len(value)} bytes)"


def document_of(one: KeyValue | None) -> dict[str, object] | None:
    """A key for a program, as `etcdctl --write-out=json` has it: keys and values in Base64."""
    if one is None:
        return None
    return {
        "key": base64.b64encode(one.key).decode(),
        "value": base64.b64encode(one.value).decode(),
        "create_revision": one.create_revision,
        "mod_revision": one.mod_revision,
        "version": one.version,
        "lease": one.lease,
    }


def line_changes(old: str, new: str) -> list[str]:
    """The lines that differ, if both are texts and one has several lines."""
    before, after = old.splitlines(), new.splitlines()
    if max(len(before), len(after)) < 2 or not all(map(str.isprintable, [*before, *after])):
        return []
    return list(difflib.unified_diff(before, after, lineterm="", n=1))[2:]


def columns(rows: Sequence[tuple[str, ...]]) -> Iterator[str]:
    """Rows of a table: numbers to the right, the last column as it is."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        cells = [f"{cell:>{width}}" for cell, width in zip(row, widths, strict=True)]
        yield "  ".join([*cells[:-1], row[-1]]).rstrip()
