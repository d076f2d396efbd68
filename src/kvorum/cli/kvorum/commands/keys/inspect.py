"""`kvorum keys top`, `tree`, `history` and `diff`: look into the keys, and change nothing."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from kvorum.cli.kvorum.commands.keys.key_format import (
    columns,
    document_of,
    line_changes,
    only_word,
    prefix_of,
    shortened,
    shown,
)
from kvorum.cli.kvorum.commands.keys.object_format import (
    ObjectText,
    connection_flags_with_yaml,
    kubernetes_flag,
    show_secrets_flag,
    wants_yaml,
)
from kvorum.cli.kvorum.runner import Operation, connection_flags, run_operation
from kvorum.cli.shared.cobra import Call, command, flag
from kvorum.cli.shared.pflag import BOOL, INT64, STRING
from kvorum.errors import CompactedError, ConfigError
from kvorum.golang.quote import to_bytes
from kvorum.golang.text import format_size
from kvorum.ops.errors import OperationError
from kvorum.ops.keys.history import history_of
from kvorum.ops.keys.kubernetes import object_folder
from kvorum.ops.keys.reader import FIRST_REVISION, Difference, differences
from kvorum.ops.keys.sizes import Folder, Usage, folder_of, tree_of, usage_by_folder
from kvorum.proto.kv_pb2 import KeyValue

DIFFERENCES_MAX = 10_000
"""So many keys are told of by `diff`."""
TREE_DEPTH_MAX = 200
"""A tree is printed by recursion."""

separator_flag = flag("separator", STRING, "/", "what ends the name of a folder  [default: /]")


@command(
    "top",
    "[PREFIX]",
    "Show which folders of keys take the most room, old revisions included",
    """\
Keys and values are counted, by folder. REVISIONS are writes that no compaction has taken away yet.
Many of them mean that something writes often. --depth=0 shows single keys.

  kvorum keys top
  kvorum keys top /config/ --depth=3 --limit=20
  kvorum keys top --kubernetes               # by resource and namespace
""",
)
@flag("depth", INT64, 2, "folders within folders that are told apart  [default: 2]")
@flag("limit", INT64, 10, "show so many  [default: 10]")
@flag("history", BOOL, True, "look at old revisions too  [default: on]")
@separator_flag
@kubernetes_flag
@connection_flags
def top(call: Call) -> None:
    run_operation(call, _top)


async def _top(operation: Operation) -> None:
    call = operation.call
    found = await _usages(operation, history=call.on("history"))
    ranked = sorted(found.items(), key=lambda one: -(one[1].bytes + one[1].revisions_bytes))
    chosen = ranked[: _at_least(call, "limit", 1)]
    rows = [("KEYS", "SIZE", "REVISIONS", "THEIR SIZE", "FOLDER")]
    rows += [(*_cells(usage), shown(name) if name else "(no folder)") for name, usage in chosen]
    document = {
        "folders": [_usage_document(name, usage) for name, usage in chosen],
        "left_out": len(ranked) - len(chosen),
    }
    if len(ranked) > len(chosen):
        operation.say(f"{len(ranked) - len(chosen)} smaller ones are left out; see --limit")
    operation.result(document, "\n".join(columns(rows)))


@command(
    "tree",
    "[PREFIX]",
    "Show the folders of keys as a tree, with the number and size of what is in them",
)
@flag("depth", INT64, 3, "folders within folders that are shown  [default: 3]")
@separator_flag
@kubernetes_flag
@connection_flags
def tree(call: Call) -> None:
    run_operation(call, _tree)


async def _tree(operation: Operation) -> None:
    if _at_least(operation.call, "depth", 1) > TREE_DEPTH_MAX:
        raise ConfigError(f"--depth must be at most {TREE_DEPTH_MAX}")
    usages = await _usages(operation, history=False)
    root = tree_of(usages.items(), to_bytes(operation.call.text("separator")))
    rows = [("KEYS", "SIZE", "FOLDER"), (*_cells(root.usage)[:2], "(all)"), *_branches(root, 1)]
    operation.result(_folder_document(root), "\n".join(columns(rows)))


def _branches(folder: Folder, depth: int) -> Iterator[tuple[str, ...]]:
    for _, one in sorted(folder.folders.items()):
        yield (*_cells(one.usage)[:2], "  " * depth + shown(one.name))
        yield from _branches(one, depth + 1)


async def _usages(operation: Operation, *, history: bool) -> dict[bytes, Usage]:
    call = operation.call
    separator, depth = to_bytes(call.text("separator")), _at_least(call, "depth", 0)
    if call.on("kubernetes"):
        if separator != b"/":
            raise ConfigError("--separator cannot be combined with --kubernetes")
        folder = partial(object_folder, depth=depth)
    else:
        folder = partial(folder_of, separator=separator, depth=depth)
    return await usage_by_folder(operation.client, prefix_of(call), folder, history=history)


def _at_least(call: Call, name: str, least: int) -> int:
    value = call.number(name)
    if value < least:
        raise ConfigError(f"--{name} must be at least {least}")
    return value


def _cells(usage: Usage) -> tuple[str, str, str, str]:
    return (
        str(usage.keys),
        format_size(usage.bytes),
        str(usage.revisions),
        format_size(usage.revisions_bytes),
    )


def _usage_document(name: bytes, usage: Usage) -> dict[str, object]:
    return {
        "folder": shown(name) if name else "",
        "keys": usage.keys,
        "bytes": usage.bytes,
        "revisions": usage.revisions,
        "revisions_bytes": usage.revisions_bytes,
    }


def _folder_document(folder: Folder) -> dict[str, object]:
    below = [_folder_document(one) for _, one in sorted(folder.folders.items())]
    return {
        "folder": shown(folder.name) if folder.name else "",
        "keys": folder.usage.keys,
        "bytes": folder.usage.bytes,
        "folders": below,
    }


@command(
    "history",
    "KEY",
    "Show the values that a key had, back to the last compaction",
    """\
The newest is last. `etcdctl get KEY --rev=REVISION` prints a value in full.
--output=yaml prints the newest value that an object had, as `kubectl apply` takes it.

  kvorum keys history --kubernetes /registry/deployments/shop/web --to-revision=1200 --output=yaml
""",
)
@flag("limit", INT64, 20, "show so many, the newest  [default: 20]")
@flag("to-revision", INT64, 0, "leave out what came after this revision")
@kubernetes_flag
@show_secrets_flag
@connection_flags_with_yaml
def history(call: Call) -> None:
    run_operation(call, _history)


async def _history(operation: Operation) -> None:
    key = only_word(operation.call, "which key: `kvorum keys history KEY`")
    limit, until = (
        _at_least(operation.call, "limit", 1),
        _at_least(operation.call, "to-revision", 0),
    )
    if wants_yaml(operation.call):
        await _print_manifest(operation, key, until)
        return
    found = await history_of(operation.client, key, limit, until)
    rows = [("REVISION", "VERSION", "LEASE", "VALUE")]
    rows += [
        (
            str(one.mod_revision),
            str(one.version or "-"),
            f"{one.lease:x}" if one.lease else "-",
            shortened(one.value) if one.version else "(deleted)",
        )
        for one in found.versions
    ]
    if found.left_out:
        operation.say(f"{found.left_out} older ones are left out; see --limit")
    if found.oldest_revision > FIRST_REVISION:
        operation.say(f"revisions before {found.oldest_revision} are gone: they were compacted")
    objects = ObjectText(operation.call) if operation.call.on("kubernetes") else None
    document = {
        "versions": [
            (objects.document_of if objects else document_of)(one) for one in found.versions
        ],
        "left_out": found.left_out,
        "oldest_revision": found.oldest_revision,
    }
    text = objects.history(found) if objects else "\n".join(columns(rows))
    if until and not found.versions:
        text = f"there was no key {shown(key)} from revision {found.oldest_revision} to {until}"
    elif not found.versions:
        since = found.oldest_revision
        text = f"there was no key {shown(key)} since revision {since}"
        if since == FIRST_REVISION:
            text = f"there has never been a key {shown(key)}"
    operation.result(document, text)


async def _print_manifest(operation: Operation, key: bytes, until: int) -> None:
    if "limit" in operation.call.flag_set.changed and operation.call.number("limit") != 1:
        raise ConfigError("--output=yaml prints one value: choose it with --to-revision")
    found = await history_of(operation.client, key, 2, until)  # the last may be its deletion
    values = [one for one in found.versions if one.version]
    if not values:
        raise OperationError(
            f"no value of {shown(key)} is known since revision {found.oldest_revision}"
        )
    operation.result({}, ObjectText(operation.call).manifests(values[-1:]))


@command(
    "diff",
    "PREFIX",
    "Show how keys differ between two revisions",
    """\
`+` is a key that came, `-` one that went, `~` one that has changed. Values of several lines are
compared line by line. --output=yaml prints the objects that have changed or gone as they were at
--from-revision, for `kubectl apply`.

  kvorum keys diff /config/ --from-revision=1200
""",
)
@flag("from-revision", INT64, 0, "how the keys were then", required=True)
@flag("to-revision", INT64, 0, "how they were then  [default: how they are now]")
@kubernetes_flag
@show_secrets_flag
@connection_flags_with_yaml
def diff(call: Call) -> None:
    run_operation(call, _diff)


async def _diff(operation: Operation) -> None:
    call, client = operation.call, operation.client
    keys, as_manifests = prefix_of(call), wants_yaml(call)
    before, after = _at_least(call, "from-revision", 1), _at_least(call, "to-revision", 0)
    after = after or (await client.kv.get(*keys, count_only=True)).header.revision
    found: list[Difference] = []
    try:
        async for one in differences(client, keys, before, after):
            if len(found) == DIFFERENCES_MAX:
                raise ConfigError(f"more than {DIFFERENCES_MAX} keys differ: take a longer prefix")
            found.append(one)
    except CompactedError:
        raise ConfigError(
            f"revision {min(before, after)} is compacted away; "
            "`kvorum keys history KEY` tells how far back one can look"
        ) from None
    if as_manifests:
        values = [one.before for one in found if one.before is not None]
        operation.result({}, ObjectText(call).manifests(values))
        return
    tell, show = document_of, text_of
    if call.on("kubernetes"):
        objects = ObjectText(call)
        tell, show = objects.document_of, objects.difference
    document = {
        "from_revision": before,
        "to_revision": after,
        "keys": [{"before": tell(one.before), "after": tell(one.after)} for one in found],
    }
    operation.result(document, "\n".join(map(show, found)) or "no difference")


def text_of(one: Difference) -> str:
    """A key that is not the same any more, for a person."""
    if one.before is None:
        assert one.after is not None
        return f"+ {shown(one.key)}  {shortened(one.after.value)}"
    if one.after is None:
        return f"- {shown(one.key)}  {shortened(one.before.value)}"
    lines = _lines(one.before, one.after)
    if lines:
        return "\n".join([f"~ {shown(one.key)}", *(f"    {line}" for line in lines)])
    return f"~ {shown(one.key)}  {shortened(one.before.value)} -> {shortened(one.after.value)}"


def _lines(before: KeyValue, after: KeyValue) -> list[str]:
    try:
        return line_changes(before.value.decode(), after.value.decode())
    except UnicodeDecodeError:
        return []
