"""The usage of prefixes at one depth, for scripts. The page uses `space`."""

import asyncio
from collections.abc import Callable
from dataclasses import asdict
from functools import partial

from kvorum.console.api.call import PROGRESS_S, RESPONSE_BYTES, Call, Document, Documents, json_size
from kvorum.ops.keys.browse import prefix_below
from kvorum.ops.keys.kubernetes import object_prefix
from kvorum.ops.keys.names import format_key
from kvorum.ops.keys.sizes import Usage, add_usage, largest_first, usage_by_prefix

ROWS_MAX = 200

Grouping = Callable[[bytes, int], bytes]
"""Maps a key and a depth to a prefix."""


async def usage(call: Call) -> Documents:
    """Report progress, and then the largest prefixes `depth` components below `prefix`."""
    depth, history = call.number("depth", least=1), call.flag("history")
    by_object = call.text("by", ("prefix", "kubernetes")) == "kubernetes"
    grouping: Grouping = object_prefix if by_object else partial(prefix_below, call.key("prefix"))
    ranges = await call.ranges()
    scanned = 0
    usages: dict[bytes, Usage] = {}
    groups: dict[bytes, bytes] = {}

    def prefix_of(key: bytes) -> bytes:
        nonlocal scanned
        scanned += 1
        prefix = grouping(key, depth)
        if prefix not in groups:
            groups[prefix] = grouping(key, max(1, depth - 1))
        return prefix

    async def scan() -> None:
        for keys in ranges:
            kvs = call.scan([keys], keys_only=False)
            found = await usage_by_prefix(call.client, keys, prefix_of, history=history, kvs=kvs)
            for prefix, more in found.items():
                add_usage(usages.setdefault(prefix, Usage()), more)

    scanning = asyncio.create_task(scan())
    try:
        with call.counting(ranges) as total:
            while not scanning.done():
                yield call.progress(min(scanned, total() or scanned), total())
                await asyncio.wait([scanning], timeout=PROGRESS_S)
        scanning.result()
    finally:
        scanning.cancel()
    yield _report(usages, groups)


def _report(usages: dict[bytes, Usage], groups: dict[bytes, bytes]) -> Document:
    """List the largest prefixes and sum up the rest. `groups` maps each to the one above it."""
    rows: list[Document] = []
    rest, size = Usage(), 0
    for prefix, one in largest_first(usages):
        if len(rows) < ROWS_MAX and size <= RESPONSE_BYTES:
            name, group = (format_key(text) if text else "" for text in (prefix, groups[prefix]))
            rows.append({"prefix": name, "group": group, **asdict(one)})
            size += json_size(rows[-1])
        else:
            add_usage(rest, one)
    return {"prefixes": rows, "omitted": len(usages) - len(rows), "rest": asdict(rest)}


READS = {"usage": usage}
