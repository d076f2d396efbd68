"""The list of a key's versions that `kvorum keys history` and the console show."""

from collections import deque
from collections.abc import Mapping
from contextlib import aclosing
from dataclasses import dataclass, field

from kvorum.client import Client
from kvorum.errors import CompactedError, ConfigError, FutureRevisionError
from kvorum.ops.keys.history_reader import Gap, History, in_thread
from kvorum.ops.keys.reader import FIRST_REVISION, changes, oldest_revision, read_versions
from kvorum.ops.keys.replay_cost import is_replay_costly, warn_of_replay
from kvorum.ops.keys.rollback import USE_STORE
from kvorum.ops.operation.errors import ProgressCallback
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
    unread_until: int = 0
    """If set, the key was created after this revision, and no earlier one was looked for."""
    gaps: tuple[Gap, ...] = ()
    times: Mapping[int, int] = field(default_factory=dict)
    """The Unix time in ms at which a revision was stored; 0 if that is unknown."""


async def read_stored_history(
    history: History, key: bytes, limit: int, until: int, since: int
) -> KeyHistory:
    """Like `read_history`, but also search the backups (`archive`), back to revision `since`."""
    assert history.archive is not None
    newest = await history.newest((key, b""))
    if until > newest:
        raise ConfigError(f"there is no revision {until} yet; the last one is {newest}")
    versions: deque[KeyValue] = deque()
    gaps, omitted, oldest, unread_until = [], 0, FIRST_REVISION, 0
    async with aclosing(history.versions(key, until or newest, since)) as found:
        async for version in found:
            if not isinstance(version, Gap):
                versions.appendleft(version)
                if len(versions) == limit:
                    omitted = max(version.version - 1, 0)
                    unread_until = (version.create_revision or version.mod_revision) - 1
                    break
            elif version.low:  # the history goes on before this gap
                gaps.append(version)
            elif version.high <= since:  # the search has ended, but not the history
                unread_until = version.high
            else:
                oldest = version.high
    revisions = [kv.mod_revision for kv in versions]
    times: list[int] = await in_thread(list, map(history.archive.time_of, revisions))
    stored = dict(zip(revisions, times, strict=True))
    return KeyHistory(tuple(versions), omitted, oldest, unread_until, tuple(gaps[::-1]), stored)


async def read_history(
    client: Client, key: bytes, limit: int, until: int = 0, warn: ProgressCallback | None = None
) -> KeyHistory:
    """Return the last `limit` versions of a key up to the revision `until` (0: the current one).

    Raises:
        ConfigError: `until` is compacted, or in the future.
        CompactedError: a compaction ran concurrently.
    """
    keys = (key, b"")
    try:
        now = await client.kv.get(*keys, revision=until, keys_only=True)
    except CompactedError:
        raise ConfigError(f"revision {until} has been compacted; {USE_STORE}") from None
    except FutureRevisionError:
        raise ConfigError(f"there is no revision {until} yet") from None
    last = now.kvs[0].mod_revision if now.kvs else until or now.header.revision
    oldest = await oldest_revision(client, keys)
    if now.kvs and await is_replay_costly(client, keys):
        return await _read_since_creation(client, key, limit, max(last, oldest), oldest)
    if not now.kvs:  # only a replay finds a deleted key
        await warn_of_replay(client, keys, warn)
    first = await client.kv.get(*keys, revision=oldest)
    newest: deque[KeyValue] = deque(first.kvs, maxlen=limit)
    count = len(first.kvs)
    async for event in changes(client, keys, oldest, last, ends_there=bool(now.kvs)):
        assert event.type != Event.DELETE or event.kv.version == 0
        newest.append(event.kv)
        count += 1
    return KeyHistory(tuple(newest), count - len(newest), oldest)


async def _read_since_creation(
    client: Client, key: bytes, limit: int, until: int, oldest: int
) -> KeyHistory:
    """Return the versions since the key was last created, by reads instead of a costly replay."""
    versions: deque[KeyValue] = deque()
    async with aclosing(read_versions(client, key, until)) as kvs:
        while len(versions) < limit and (kv := await anext(kvs, None)):
            versions.appendleft(kv)
    first = (await client.kv.get(key, revision=oldest, keys_only=True)).kvs
    if (created := versions[0].create_revision) > oldest:
        return KeyHistory(tuple(versions), versions[0].version - 1, oldest, created - 1)
    return KeyHistory(tuple(versions), versions[0].version - first[0].version, oldest)
