"""The `kvorum keys undelete` commands that undo a deletion."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import aclosing
from itertools import groupby

from kvorum.console.api.call import RESPONSE_BYTES, Console
from kvorum.ops.errors import RefusedError
from kvorum.ops.keys.reader import read
from kvorum.ops.keys.rollback import CHANGES_BYTES_MAX, CHANGES_MAX
from kvorum.proto.ranges import prefix_range

KEYS_MAX = 200_000
COMMANDS_MAX = 500

Entry = tuple[bytes, int]
"""A key, and its size with the value."""
Part = tuple[bytes, bool]
"""A path, and whether it is a prefix or one key."""


async def undo_commands(console: Console, deleted: Part, revision: int) -> tuple[int, list[str]]:
    """Return how many keys the deletion in `revision` removed, and the commands that restore them.

    Raises:
        RefusedError: no list of commands can.
        CompactedError: the keys are no longer in the history.
    """
    path, is_prefix = deleted
    keys = prefix_range(path) if is_prefix else (path, b"")
    entries: list[Entry] = []
    async with aclosing(read(console.client, keys, revision - 1)) as kvs:
        async for kv in kvs:
            entries.append((kv.key, len(kv.key) + len(kv.value)))
            if len(entries) > KEYS_MAX:
                raise _no_command_error(f"more than {KEYS_MAX:,} keys were deleted")
    parts = split(path, entries) if is_prefix else [deleted] * len(entries)
    if len(parts) == 1 and b"\0" in parts[0][0]:
        # No argument can hold a NUL. A shorter prefix undoes the same revision.
        parts = [(parts[0][0].partition(b"\0")[0], True)]
    if any(b"\0" in path for path, _ in parts):
        raise _no_command_error("the keys have NUL bytes, which a command line cannot hold")
    commands = [console.command_line(*_arguments(part, revision)) for part in parts]
    if len(commands) > COMMANDS_MAX or sum(map(len, commands)) > RESPONSE_BYTES:
        raise _no_command_error(f"undoing this would take {len(commands):,} commands")
    return len(entries), commands


def split(prefix: bytes, entries: Sequence[Entry]) -> list[Part]:
    """Cover sorted keys with disjoint parts, each of which one transaction can restore."""
    parts: list[Part] = []
    pending = [(prefix, entries)] if entries else []
    while pending:
        path, under = pending.pop()
        is_light = len(under) == 1 or sum(size for _, size in under) <= CHANGES_BYTES_MAX
        if is_light and len(under) <= CHANGES_MAX:
            parts.append((path, True))
            continue
        shared = os.path.commonprefix([under[0][0], under[-1][0]]) or b""  # noqa: RUF071 - keys
        for longer, group in groupby(under, lambda entry: entry[0][: len(shared) + 1]):  # noqa: B023
            if longer == shared:
                parts.append((shared, False))
            else:
                pending.append((longer, list(group)))
    return sorted(parts)


def _arguments(part: Part, revision: int) -> list[str]:
    path, is_prefix = part
    argument = path.decode(errors="surrogateescape")
    flags = [*(["--prefix"] if is_prefix else []), f"--revision={revision}"]
    words = [*flags, "--", argument] if path.startswith(b"-") else [argument, *flags]
    return ["keys", "undelete", *words]


def _no_command_error(reason: str) -> RefusedError:
    return RefusedError(
        reason,
        "run `kvorum keys undelete PREFIX --prefix --revision=N` for longer prefixes "
        "in turn, or restore a backup",
    )
