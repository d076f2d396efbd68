"""What fills a database: keys and their old revisions, by folder.

The folders of `/registry/pods/default/a` are `/registry/`, `/registry/pods/` and so on. A key
without a separator is in none.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from kvorum.client import Client
from kvorum.errors import ConfigError
from kvorum.ops.keys.reader import Range, changes, oldest_revision, read

FOLDERS_MAX = 100_000


@dataclass(slots=True)
class Usage:
    """Of all keys in a folder."""

    keys: int = 0
    bytes: int = 0
    """Keys and values as they are now."""
    revisions: int = 0
    """That were written and are still kept, the present ones included if they are new enough."""
    revisions_bytes: int = 0


def folder_of(key: bytes, separator: bytes, depth: int) -> bytes:
    """The folder of a key, `depth` folders deep at most; with 0 the key itself."""
    if depth == 0:
        return key
    begin = len(separator) if key.startswith(separator) else 0
    end = 0
    for _ in range(depth):
        found = key.find(separator, begin)
        if found < 0:
            break
        begin = end = found + len(separator)
    return key[:end]


async def usage_by_folder(
    client: Client, keys: Range, folder_of: Callable[[bytes], bytes], *, history: bool
) -> dict[bytes, Usage]:
    """How much each folder takes.

    Args:
        client: of the cluster.
        keys: which ones are looked at.
        folder_of: the folder that a key counts for.
        history: look at old revisions too.

    Raises:
        ConfigError: there are more than FOLDERS_MAX.
    """
    found: dict[bytes, Usage] = {}

    def usage_of(key: bytes) -> Usage:
        folder = folder_of(key)
        usage = found.get(folder)
        if usage is None:
            if len(found) >= FOLDERS_MAX:
                raise ConfigError(
                    f"there are more than {FOLDERS_MAX} folders: "
                    "give a longer prefix, or a smaller --depth"
                )
            usage = found[folder] = Usage()
        return usage

    async for one in read(client, keys):
        usage = usage_of(one.key)
        usage.keys += 1
        usage.bytes += len(one.key) + len(one.value)
    if history:
        now = (await client.kv.get(*keys, count_only=True)).header.revision
        async for event in changes(client, keys, await oldest_revision(client, keys), now):
            usage = usage_of(event.kv.key)
            usage.revisions += 1
            usage.revisions_bytes += len(event.kv.key) + len(event.kv.value)
    return found


@dataclass(slots=True)
class Folder:
    """A folder in a tree."""

    name: bytes
    """With its separator, without the folders above."""
    usage: Usage = field(default_factory=Usage)
    """With everything below."""
    folders: dict[bytes, Folder] = field(default_factory=dict)


def tree_of(usages: Iterable[tuple[bytes, Usage]], separator: bytes) -> Folder:
    """The folders as a tree."""
    root = Folder(b"")
    for path, usage in usages:
        at = root
        _add(at.usage, usage)
        begin = 0
        while begin < len(path):
            # As in `folder_of`, a separator at the start of a key ends no folder.
            after = len(separator) if begin == 0 and path.startswith(separator) else begin
            found = path.find(separator, after)
            end = len(path) if found < 0 else found + len(separator)
            name = path[begin:end]
            at = at.folders.setdefault(name, Folder(name))
            _add(at.usage, usage)
            begin = end
    return root


def _add(total: Usage, more: Usage) -> None:
    total.keys += more.keys
    total.bytes += more.bytes
    total.revisions += more.revisions
    total.revisions_bytes += more.revisions_bytes
