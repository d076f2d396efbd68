"""The writes of the Keys view, and what its dialogs show before and after them."""

from __future__ import annotations

import asyncio
import json

from kvorum.console.api.call import Call, Documents
from kvorum.console.api.key import CHUNK_CHARS, fetch
from kvorum.console.diffs import compare
from kvorum.console.previews import clip, is_object, kubectl_edit
from kvorum.console.syntax import syntax_warning
from kvorum.console.values import Value, indented
from kvorum.errors import ConfigError, NoSpaceError
from kvorum.ops.errors import RefusedError
from kvorum.ops.keys.batched_undelete import needs_batches
from kvorum.ops.keys.edit import (
    delete_unless_changed,
    digest_of,
    put_unless_changed,
    restore_unless_changed,
)
from kvorum.ops.keys.names import format_key
from kvorum.ops.keys.pager import Range
from kvorum.ops.keys.reader import FIRST_REVISION
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

PREVIEW_KEYS_MAX = 10
PREVIEW_KEY_CHARS_MAX = 2_000
ARGUMENT_BYTES_MAX = 10_000


def _draft(call: Call) -> bytes:
    is_hex, text = call.text("encoding", ("text", "hex")) == "hex", call.text("value")
    try:
        return bytes.fromhex(text) if is_hex else text.encode()
    except ValueError:
        raise ConfigError(
            f"the value is not {'pairs of hex digits' if is_hex else 'text'}"
        ) from None


async def check(call: Call) -> Documents:
    """Warn if the draft `value` would replace valid JSON or YAML with something invalid."""
    draft, current = _draft(call), await fetch(call)
    if current is None:
        yield {"warning": ""}
        return
    texts = (data.decode(errors="replace") for data in (current.value, draft))
    yield {"warning": await syntax_warning(*texts)}


async def indent(call: Call) -> Documents:
    """Report the chunks of the JSON in `value`, indented."""
    draft = call.text("value")
    try:
        await asyncio.to_thread(json.loads, draft)
    except ValueError as error:
        raise ConfigError(f"this is not valid JSON: {error}") from None
    text = await asyncio.to_thread(indented, draft)
    for at in range(0, len(text), CHUNK_CHARS):
        yield {"text": text[at : at + CHUNK_CHARS]}


async def conflict(call: Call) -> Documents:
    """Compare the current value with the draft `value`. Its `mod_revision` is 0 if it is absent."""
    draft = KeyValue(key=call.key("key"), value=_draft(call))
    current, reveal = await fetch(call), call.flag("reveal")
    yield await asyncio.to_thread(
        lambda: {
            **compare([Value(kv, reveal=reveal) if kv else None for kv in (current, draft)]),
            "mod_revision": current.mod_revision if current else 0,
            "digest": digest_of(current),
            "kubectl": kubectl_edit(current) if current else "",
            "is_object": current is not None and is_object(current),
        }
    )


async def put(call: Call) -> Documents:
    key, expected = call.key("key", required=True), call.number("mod_revision")
    digest = call.text("digest")
    revision = await put_unless_changed(call.client, key, _draft(call), expected, digest)
    yield {"revision": revision, "key": format_key(key)}


async def restore(call: Call) -> Documents:
    key, revision = call.key("key", required=True), call.number("revision", 1)
    seen = call.number("mod_revision"), call.text("digest"), call.text("restored_digest")
    yield {"revision": await restore_unless_changed(call.client, key, revision, *seen)}


def _deleted(call: Call) -> tuple[bytes, bool]:
    """Return the path, and whether it is a prefix."""
    is_prefix = not call.text("key")
    return call.key("prefix" if is_prefix else "key", required=True), is_prefix


def _deleted_range(call: Call) -> Range:
    path, is_prefix = _deleted(call)
    return prefix_range(path) if is_prefix else (path, b"")


async def delete_preview(call: Call) -> Documents:
    """Show what `delete` would remove, and the revision to pass to it."""
    page = await call.client.kv.get(*_deleted_range(call), limit=PREVIEW_KEYS_MAX, keys_only=True)
    yield {
        "name": format_key(_deleted(call)[0]),
        "cluster": f"{page.header.cluster_id:x}",
        "keys": [clip(format_key(kv.key), PREVIEW_KEY_CHARS_MAX) for kv in page.kvs],
        "count": page.count,
        "can_undo": True,
        "revision": page.header.revision,
    }


async def delete(call: Call) -> Documents:
    keys, revision = _deleted_range(call), call.number("revision", 1)
    # Deleting nothing makes no revision, and the undo would name that of another write.
    if call.flag("must_exist") and not (await call.client.kv.get(*keys, count_only=True)).count:
        raise RefusedError("someone else has deleted this meanwhile", "")
    try:
        deleted_revision = await delete_unless_changed(call.client, keys, revision)
    except NoSpaceError:
        reason = "the database is full, and this etcd then rejects a guarded deletion"
        raise RefusedError(reason, "use `etcdctl del`") from None
    yield {"revision": deleted_revision}


async def undo(call: Call) -> Documents:
    """Return the command that undoes the deletion in `revision`, if that removed any key."""
    revision, keys = call.number("revision", FIRST_REVISION + 1), _deleted_range(call)
    count = (await call.client.kv.get(*keys, revision=revision - 1, count_only=True)).count
    path, is_prefix = _deleted(call)
    # An argument has a limited size, and no NUL. A shorter prefix undoes the same revision.
    stem = path.partition(b"\0")[0][:ARGUMENT_BYTES_MAX]
    flags = ["--prefix"] if is_prefix or stem != path else []
    flags.append(f"--revision={revision}")
    if await needs_batches(call.client, keys, revision):
        flags.append("--in-batches")
    argument = stem.decode(errors="surrogateescape")
    words = [*flags, "--", argument] if stem.startswith(b"-") else [argument, *flags]
    command = call.console.command_line("keys", "undelete", *words)
    yield {"count": count, "commands": [command] if count else []}


READS = {
    "check": check,
    "indent": indent,
    "conflict": conflict,
    "delete-preview": delete_preview,
    "undo": undo,
}
WRITES = {"put": put, "restore": restore, "delete": delete}
