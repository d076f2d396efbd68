"""One key in the Keys view: its value, history and diffs, and the writes."""

from __future__ import annotations

import asyncio

from kvorum.console.api.call import RESPONSE_BYTES, Call, Document, Documents, json_size
from kvorum.console.api.keys import describe_lease, summarize
from kvorum.console.values import FORMATS, Row, Value, side_by_side
from kvorum.errors import ConfigError, KeyNotFoundError
from kvorum.ops.keys.browse import prefix_below
from kvorum.ops.keys.edit import delete_unless_changed, put_unless_changed, restore_unless_changed
from kvorum.ops.keys.history import read_history
from kvorum.ops.keys.kubernetes_schema import as_text
from kvorum.ops.keys.names import format_key
from kvorum.ops.keys.pager import Range
from kvorum.ops.keys.reader import FIRST_REVISION
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

CHUNK_CHARS = 128 * 1024
"""JSON takes at most six bytes for a character."""
VERSIONS_MAX = 50
DIFF_ROWS_MAX = 2_000
DIFF_LINE_CHARS_MAX = 2_000
PREVIEW_KEYS_MAX = 10
PARENTS_MAX = 20


async def _fetch(call: Call, revision: int) -> KeyValue | None:
    kvs = (await call.client.kv.get(call.key("key", required=True), revision=revision)).kvs
    return kvs[0] if kvs else None


async def parents(call: Call) -> Documents:
    """List the prefixes that the tree must open to show `key`."""
    key, prefixes = call.key("key"), [b""]
    while (
        len(prefixes) <= PARENTS_MAX and (below := prefix_below(prefixes[-1], key)) != prefixes[-1]
    ):
        prefixes.append(below)
    yield {"parents": [format_key(prefix) for prefix in prefixes[1:]]}


async def value(call: Call) -> Documents:
    """Return a chunk of a value in a format. The format `source` is the one that `put` takes."""
    revision = call.number("revision")
    response = await call.client.kv.get(call.key("key", required=True), revision=revision)
    if not response.kvs:
        raise KeyNotFoundError
    kv = response.kvs[0]
    form, offset = call.text("format", ("", "source", *FORMATS)), call.number("offset")
    stored = Value(kv, reveal=call.flag("reveal"))
    source = as_text(kv.value)
    if form == "source" and not stored.is_hidden:
        text = kv.value.hex(" ") if source is None else source
    else:
        form = form if form in stored.formats else stored.formats[0]
        text = await asyncio.to_thread(stored.render, form)
    yield {
        "text": text[offset : offset + CHUNK_CHARS],
        "next": offset + CHUNK_CHARS if offset + CHUNK_CHARS < len(text) else None,
        "format": form,
        "formats": stored.formats,
        "encoding": "hex" if source is None else "text",
        "is_hidden": stored.is_hidden,
        "revision": revision or response.header.revision,
        "size": len(kv.value),
        "version": kv.version,
        "create_revision": kv.create_revision,
        "mod_revision": kv.mod_revision,
        "lease": await describe_lease(call.client, kv.lease) if kv.lease else None,
    }


async def history(call: Call) -> Documents:
    """List the versions up to the revision `until`, newest first."""
    key = call.key("key", required=True)
    current = await _fetch(call, 0)
    found = await read_history(call.client, key, VERSIONS_MAX, call.number("until"))
    yield {
        "versions": [summarize(kv) for kv in reversed(found.versions)],
        "omitted": found.omitted,
        "oldest_revision": found.oldest_revision,
        "is_compacted": found.oldest_revision > FIRST_REVISION,
        "mod_revision": current.mod_revision if current else 0,
    }


async def diff(call: Call) -> Documents:
    """Compare a key at the revisions `before` and `after`, in the best format that both have."""
    kvs = [await _fetch(call, call.number(name, 1)) for name in ("before", "after")]
    values = [Value(kv, reveal=call.flag("reveal")) if kv else None for kv in kvs]
    yield await asyncio.to_thread(_diff, values)


def _diff(values: list[Value | None]) -> Document:
    present = [one for one in values if one]
    shared = [
        form for one in present for form in one.formats if all(form in v.formats for v in present)
    ]
    before, after = (one.render((shared or one.formats)[0]) if one else "" for one in values)
    rows: list[Row] = []
    size, is_truncated = 0, False
    for is_changed, *lines in side_by_side(before, after):
        if is_truncated := len(rows) == DIFF_ROWS_MAX or size > RESPONSE_BYTES:
            break
        left, right = (line and (line[0], _clip(line[1])) for line in lines)
        rows.append((is_changed, left, right))
        size += json_size(rows[-1])
    is_hidden = any(one.is_hidden for one in present)
    return {"rows": rows, "is_truncated": is_truncated, "is_hidden": is_hidden}


def _clip(text: str) -> str:
    return text if len(text) <= DIFF_LINE_CHARS_MAX else f"{text[:DIFF_LINE_CHARS_MAX]}…"


async def put(call: Call) -> Documents:
    is_hex, text = call.text("encoding", ("text", "hex")) == "hex", call.text("value")
    try:
        data = bytes.fromhex(text) if is_hex else text.encode()
    except ValueError:
        raise ConfigError(
            f"the value is not {'pairs of hex digits' if is_hex else 'text'}"
        ) from None
    key, expected = call.key("key", required=True), call.number("mod_revision")
    yield {
        "revision": await put_unless_changed(call.client, key, data, expected),
        "key": format_key(key),
    }


async def restore(call: Call) -> Documents:
    key, revision = call.key("key", required=True), call.number("revision", 1)
    expected = call.number("mod_revision")
    yield {"revision": await restore_unless_changed(call.client, key, revision, expected)}


def _deleted_range(call: Call) -> Range:
    if call.text("key"):
        return call.key("key", required=True), b""
    return prefix_range(call.key("prefix", required=True))


async def delete_preview(call: Call) -> Documents:
    """Show what `delete` would remove, and the revision to pass to it."""
    page = await call.client.kv.get(*_deleted_range(call), limit=PREVIEW_KEYS_MAX, keys_only=True)
    names = [_clip(format_key(kv.key)) for kv in page.kvs]
    yield {"keys": names, "count": page.count, "revision": page.header.revision}


async def delete(call: Call) -> Documents:
    keys, revision = _deleted_range(call), call.number("revision", 1)
    yield {"revision": await delete_unless_changed(call.client, keys, revision)}


READS = {
    "parents": parents,
    "value": value,
    "history": history,
    "diff": diff,
    "delete-preview": delete_preview,
}
WRITES = {"put": put, "restore": restore, "delete": delete}
