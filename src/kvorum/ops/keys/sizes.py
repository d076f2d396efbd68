"""Space usage of keys and their old revisions, by prefix.

The prefixes of `/registry/pods/default/a` are `/registry/`, `/registry/pods/` and so on. A key
without a separator has none.
"""

from collections.abc import AsyncIterable, Callable, Iterable
from dataclasses import dataclass, field

from kvorum.client import Client
from kvorum.errors import ConfigError
from kvorum.ops.keys.pager import Range
from kvorum.ops.keys.reader import changes, oldest_revision, read
from kvorum.proto.kv_pb2 import KeyValue

PREFIXES_MAX = 100_000


@dataclass(slots=True)
class Usage:
    """The totals of all keys under a prefix."""

    keys: int = 0
    bytes: int = 0
    """The size of the current keys and values."""
    revisions: int = 0
    """Uncompacted writes, including the current values if they are recent enough."""
    revisions_bytes: int = 0


def key_prefix(key: bytes, separator: bytes, depth: int) -> bytes:
    """Return a key's prefix of at most `depth` components; the key itself if `depth` is 0."""
    if depth == 0:
        return key
    begin = len(separator) if key.startswith(separator) else 0
    end = 0
    for _ in range(depth):
        separator_at = key.find(separator, begin)
        if separator_at < 0:
            break
        begin = end = separator_at + len(separator)
    return key[:end]


async def usage_by_prefix(
    client: Client,
    keys: Range,
    key_prefix: Callable[[bytes], bytes],
    *,
    history: bool,
    kvs: AsyncIterable[KeyValue] | None = None,
) -> dict[bytes, Usage]:
    """Return the usage of each prefix in a range, with `history` including the old revisions.

    `key_prefix` maps a key to its prefix. `kvs` has the range's keys, if the caller reads them.

    Raises:
        ConfigError: there are more than `PREFIXES_MAX` prefixes.
    """
    result: dict[bytes, Usage] = {}

    def usage_of(key: bytes) -> Usage:
        prefix = key_prefix(key)
        usage = result.get(prefix)
        if usage is None:
            if len(result) >= PREFIXES_MAX:
                raise ConfigError(
                    f"there are more than {PREFIXES_MAX} prefixes: pass a longer prefix, or a "
                    "smaller --depth"
                )
            usage = result[prefix] = Usage()
        return usage

    async for kv in kvs or read(client, keys):
        usage = usage_of(kv.key)
        usage.keys += 1
        usage.bytes += len(kv.key) + len(kv.value)
    if history:
        now = (await client.kv.get(keys[0], count_only=True)).header.revision
        async for event in changes(client, keys, await oldest_revision(client, keys), now):
            usage = usage_of(event.kv.key)
            usage.revisions += 1
            usage.revisions_bytes += len(event.kv.key) + len(event.kv.value)
    return result


def largest_first(usages: dict[bytes, Usage]) -> list[tuple[bytes, Usage]]:
    return sorted(usages.items(), key=lambda one: -(one[1].bytes + one[1].revisions_bytes))


@dataclass(slots=True)
class PrefixNode:
    """A node of the prefix tree."""

    name: bytes
    """The last path component, with its separator."""
    usage: Usage = field(default_factory=Usage)
    """Includes all descendants."""
    children: dict[bytes, PrefixNode] = field(default_factory=dict)


def build_tree(usages: Iterable[tuple[bytes, Usage]], separator: bytes) -> PrefixNode:
    root = PrefixNode(b"")
    for path, usage in usages:
        node = root
        add_usage(node.usage, usage)
        begin = 0
        while begin < len(path):
            # As in `key_prefix`, a leading separator does not end a prefix.
            after = len(separator) if begin == 0 and path.startswith(separator) else begin
            separator_at = path.find(separator, after)
            end = len(path) if separator_at < 0 else separator_at + len(separator)
            name = path[begin:end]
            node = node.children.setdefault(name, PrefixNode(name))
            add_usage(node.usage, usage)
            begin = end
    return root


def add_usage(total: Usage, more: Usage) -> None:
    total.keys += more.keys
    total.bytes += more.bytes
    total.revisions += more.revisions
    total.revisions_bytes += more.revisions_bytes
