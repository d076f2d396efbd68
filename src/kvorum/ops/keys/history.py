"""The uncompacted versions of a key."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from kvorum.client import Client
from kvorum.errors import CompactedError, ConfigError, FutureRevisionError
from kvorum.ops.keys.reader import changes, oldest_revision
from kvorum.proto.kv_pb2 import Event, KeyValue


@dataclass(frozen=True, slots=True)
class KeyHistory:
    """The most recent versions of a key, oldest first."""

    versions: tuple[KeyValue, ...]
    """A deletion has version 0."""
    omitted: int
    """The number of older versions that were omitted."""
    oldest_revision: int
    """Earlier revisions have been compacted."""


async def read_history(client: Client, key: bytes, limit: int, until: int = 0) -> KeyHistory:
    """Return the last `limit` versions of a key up to the revision `until` (0: the current one).

    Raises:
        ConfigError: `until` is compacted, or in the future.
        CompactedError: a compaction ran concurrently.
    """
    keys = (key, b"")
    try:
        now = await client.kv.get(*keys, revision=until, keys_only=True)
    except CompactedError:
        raise ConfigError(f"revision {until} has been compacted") from None
    except FutureRevisionError:
        raise ConfigError(f"there is no revision {until} yet") from None
    last = now.kvs[0].mod_revision if now.kvs else until or now.header.revision
    oldest = await oldest_revision(client, keys)
    first = await client.kv.get(*keys, revision=oldest)
    newest: deque[KeyValue] = deque(first.kvs, maxlen=limit)
    count = len(first.kvs)
    async for event in changes(client, keys, oldest, last, ends_there=bool(now.kvs)):
        assert event.type != Event.DELETE or event.kv.version == 0
        newest.append(event.kv)
        count += 1
    return KeyHistory(tuple(newest), count - len(newest), oldest)
