"""Text and JSON formatting of keys and values for `kvorum keys`."""

import base64
import os
from collections.abc import Iterator, Sequence

from kvorum.cli.kvorum.runner import CONNECTION_FLAGS, Operation
from kvorum.cli.shared.cobra import Context
from kvorum.errors import ConfigError
from kvorum.golang.quote import quote, to_bytes
from kvorum.ops.keys.alignment import align_lines
from kvorum.ops.keys.pager import Range
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

SHOWN_CHARS = 60
CONTEXT_LINES = 1


def single_argument(call: Context, what: str) -> bytes:
    """Return the single required argument; `what` is the usage to show without one."""
    if len(call.args) != 1 or not call.args[0]:
        raise ConfigError(f"expected one key: {what}")
    return to_bytes(call.args[0])


def prefix_of(call: Context) -> Range:
    """Return the range of the prefix argument, or all keys without one."""
    if len(call.args) > 1:
        raise ConfigError("expected at most one prefix")
    return prefix_range(to_bytes(call.args[0]) if call.args else b"")


def undo_command(operation: Operation, prefix: bytes, first: int, last: int) -> str:
    """Return the rollback of what some revisions did to a prefix."""
    key = os.fsdecode(prefix.partition(b"\0")[0])  # no argument can have that byte
    flags = f"--to-revision={first - 1}", f"--from-revision={last}"
    words = (*flags, "--", key) if key.startswith("-") else (key, *flags)
    return operation.command_line("keys", "rollback", *words)


def same_command(operation: Operation, name: str, extra: str) -> str:
    """Return the running command with one more flag. --revision replaces a search."""
    call, flags = operation.call, []
    for flag in sorted(set(call.flag_set.changed) - {*CONNECTION_FLAGS, "since", "revision"}):
        value = call.flag_set.values[flag]
        for one in value if isinstance(value, list | tuple) else [value]:
            flags.append(f"--{flag}" if one is True else f"--{flag}={one}")
    is_dashed = any(word.startswith("-") for word in call.args)
    words = (*flags, extra, "--", *call.args) if is_dashed else (*call.args, *flags, extra)
    return operation.command_line("keys", name, *words)


def format_value(value: bytes) -> str:
    """Return a value quoted and truncated."""
    text = quote(value[: 4 * SHOWN_CHARS])  # a character has up to 4 bytes
    if len(value) <= 4 * SHOWN_CHARS and len(text) <= SHOWN_CHARS:
        return text
    return f"{text[:SHOWN_CHARS]}… ({len(value)} bytes)"


def key_document(kv: KeyValue | None) -> dict[str, object] | None:
    """Return a key's JSON form, with Base64 as in `etcdctl --write-out=json`."""
    if kv is None:
        return None
    return {
        "key": base64.b64encode(kv.key).decode(),
        "value": base64.b64encode(kv.value).decode(),
        "create_revision": kv.create_revision,
        "mod_revision": kv.mod_revision,
        "version": kv.version,
        "lease": kv.lease,
    }


def diff_lines(old: str, new: str) -> list[str]:
    """Return a unified diff if both values are text and one has several lines."""
    before, after = old.splitlines(), new.splitlines()
    if max(len(before), len(after)) < 2 or not all(map(str.isprintable, [*before, *after])):
        return []
    hunks: list[list[tuple[range, range]]] = []
    for is_changed, removed, added in align_lines(before, after):
        if is_changed:
            if not hunks or removed.start - hunks[-1][-1][0].stop > 2 * CONTEXT_LINES:
                hunks.append([])
            hunks[-1].append((removed, added))
    return [line for changes in hunks for line in _hunk(before, after, changes)]


def _hunk(before: list[str], after: list[str], changes: list[tuple[range, range]]) -> list[str]:
    """Format one hunk. Each change is the indexes of the removed and of the added lines."""
    (first_old, first_new), (last_old, last_new) = changes[0], changes[-1]
    lead, trail = (
        min(CONTEXT_LINES, first_old.start),
        min(CONTEXT_LINES, len(before) - last_old.stop),
    )
    old = range(first_old.start - lead, last_old.stop + trail)
    new = range(first_new.start - lead, last_new.stop + trail)
    lines, shown = [f"@@ -{_span(old)} +{_span(new)} @@"], old.start
    for removed, added in changes:
        lines += [f" {line}" for line in before[shown : removed.start]]
        lines += [f"-{before[at]}" for at in removed] + [f"+{after[at]}" for at in added]
        shown = removed.stop
    return lines + [f" {line}" for line in before[shown : old.stop]]


def _span(lines: range) -> str:
    """Format a hunk's lines as `diff -u` does: an empty span names the line before it."""
    return f"{lines.stop}" if len(lines) == 1 else f"{lines.start + bool(lines)},{len(lines)}"


def columns(rows: Sequence[tuple[str, ...]]) -> Iterator[str]:
    """Yield table rows: right-aligned, except for the last column."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        cells = [f"{cell:>{width}}" for cell, width in zip(row, widths, strict=True)]
        yield "  ".join([*cells[:-1], row[-1]]).rstrip()
