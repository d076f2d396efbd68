"""One key in the Keys view: its value, its changes, its history and diffs."""

import asyncio
from contextlib import suppress

from kvorum.console import syntax
from kvorum.console.api.call import Call, Document, Documents
from kvorum.console.api.keys import describe_lease, summarize
from kvorum.console.diffs import compare
from kvorum.console.previews import changes, kubectl_edit, writers
from kvorum.console.values import FORMATS, Value, editable_text
from kvorum.errors import CompactedError, KeyNotFoundError
from kvorum.ops.keys.browse import prefix_below
from kvorum.ops.keys.edit import digest_of
from kvorum.ops.keys.history import read_history
from kvorum.ops.keys.kubernetes import is_object
from kvorum.ops.keys.kubernetes_roots import learn_roots_of
from kvorum.ops.keys.names import format_key
from kvorum.ops.keys.reader import FIRST_REVISION
from kvorum.proto.kv_pb2 import KeyValue

CHUNK_CHARS = 128 * 1024
"""JSON takes at most six bytes for a character."""
FOLLOW_CHECK_S = 3.0
FOLLOW_PAUSE_S = 0.25
VERSIONS_MAX = 50
PARENTS_MAX = 20


async def fetch(call: Call, revision: int = 0) -> KeyValue | None:
    """Read the argument `key` (None: absent), and note any Kubernetes prefix above it."""
    kvs = (await call.client.kv.get(call.key("key", required=True), revision=revision)).kvs
    if kvs:
        await learn_roots_of(call.client, kvs[0])
    return kvs[0] if kvs else None


async def parents(call: Call) -> Documents:
    """List the prefixes above `key`, outermost first."""
    key, prefixes = call.key("key"), [b""]
    while (
        len(prefixes) <= PARENTS_MAX and (below := prefix_below(prefixes[-1], key)) != prefixes[-1]
    ):
        prefixes.append(below)
    yield {"parents": [format_key(prefix) for prefix in prefixes[1:]]}


async def _rendered(call: Call) -> tuple[KeyValue, str, Document]:
    """Return a key, its value in `format`, and facts. The format `source` is what `put` takes."""
    wanted, reveal = call.text("format", ("", "source", *FORMATS)), call.flag("reveal")
    revision = call.number("revision")
    response = await call.client.kv.get(call.key("key", required=True), revision=revision)
    if not response.kvs:
        raise KeyNotFoundError
    await learn_roots_of(call.client, kv := response.kvs[0])

    def render() -> tuple[KeyValue, str, Document]:
        stored, source, form = Value(kv, reveal=reveal), editable_text(kv.value), wanted
        if form == "source" and not stored.is_hidden:
            text = kv.value.hex(" ") if source is None else source
        else:
            form = form if form in stored.formats else stored.formats[0]
            text = stored.render(form)
        facts = {
            "format": form,
            "formats": stored.formats,
            "encoding": "hex" if source is None else "text",
            "is_hidden": stored.is_hidden,
            "kubectl": kubectl_edit(kv),
            "is_object": is_object(kv),
            "revision": revision or response.header.revision,
            "size": len(kv.value),
            "version": kv.version,
            "create_revision": kv.create_revision,
            "mod_revision": kv.mod_revision,
            "digest": digest_of(kv),
        }
        return kv, text, facts

    return await asyncio.to_thread(render)


async def value(call: Call) -> Documents:
    """Return the chunk of a value that begins at `offset`, of at most `lines` if that is given."""
    offset, lines_max = call.number("offset"), call.number("lines") or CHUNK_CHARS
    kv, text, facts = await _rendered(call)
    chunk = text[offset : offset + CHUNK_CHARS]
    *lines, rest = chunk.split("\n", lines_max)
    end = offset + len(chunk) - (len(rest) if len(lines) == lines_max else 0)
    yield {
        "text": text[offset:end],
        "next": end if end < len(text) else None,
        "lease": await describe_lease(call, kv.lease) if kv.lease else None,
        **facts,
    }


async def whole(call: Call) -> Documents:
    """Report all chunks of one version, to copy, download or edit it."""
    _, text, facts = await _rendered(call)
    for at in range(0, len(text) or 1, CHUNK_CHARS):
        yield {"text": text[at : at + CHUNK_CHARS], **facts}


async def highlight(call: Call) -> Documents:
    """Return the tokens of a chunk as kinds and lengths, which cannot change or add any text."""
    language = call.text("language", ("", "json", "yaml"))
    text = call.text("text")[:CHUNK_CHARS]
    yield {"tokens": await syntax.highlight(text, language, call.text("key"))}


async def follow(call: Call) -> Documents:
    """Report a key's `mod_revision` (0: absent) and lease: now, after a change, and regularly.

    A watch only ends the wait. Each report is a read, so none is missed after a compaction or a
    reconnect, and an outage is an error where a watch would stay silent.
    """
    key = call.key("key", required=True)
    while True:
        found = await call.client.kv.get(key, keys_only=True)
        kv = found.kvs[0] if found.kvs else KeyValue()
        lease = await describe_lease(call, kv.lease) if kv.lease else None
        yield {"mod_revision": kv.mod_revision, "lease": lease}
        await asyncio.sleep(FOLLOW_PAUSE_S)
        with suppress(TimeoutError, CompactedError):
            async with (
                asyncio.timeout(FOLLOW_CHECK_S),
                call.client.watch(key, start_revision=found.header.revision + 1) as watcher,
            ):
                await anext(watcher)


async def history(call: Call) -> Documents:
    """List the versions up to the revision `until`, newest first."""
    key = call.key("key", required=True)
    current = await fetch(call)
    found = await read_history(call.client, key, VERSIONS_MAX, call.number("until"))
    for kv in found.versions:
        await learn_roots_of(call.client, kv)
    yield {
        "versions": await asyncio.to_thread(_versions, found.versions),
        "omitted": found.omitted,
        "unread_until": found.unread_until,
        "oldest_revision": found.oldest_revision,
        "is_compacted": found.oldest_revision > FIRST_REVISION,
        "mod_revision": current.mod_revision if current else 0,
        "digest": digest_of(current),
    }


def _versions(kvs: tuple[KeyValue, ...]) -> list[Document]:
    """Describe a key's versions, given oldest first, as rows with the newest first."""
    return [
        {
            **summarize(kv),
            "changes": changes(before, kv),
            "writer": writer,
            "digest": digest_of(kv),
            "is_object": is_object(kv),
        }
        for before, kv, writer in zip([None, *kvs], kvs, writers(kvs), strict=False)
    ][::-1]


async def diff(call: Call) -> Documents:
    """Compare a key at the revisions `before` and `after`, in the best format that both have."""
    kvs = [await fetch(call, call.number(name, least=1)) for name in ("before", "after")]
    values = [Value(kv, reveal=call.flag("reveal")) if kv else None for kv in kvs]
    yield await asyncio.to_thread(compare, values)


READS = {
    "parents": parents,
    "value": value,
    "whole": whole,
    "highlight": highlight,
    "follow": follow,
    "history": history,
    "diff": diff,
}
