"""Finds deleted keys and their last values. An undelete only creates keys, so it can be repeated.

A deleted key's last value is known only if no gap lies between its deletion and today: in a gap,
it may have been written again. Such a search is refused, and names the point to ask for instead.
The one exception is the gap after a snapshot file or a lineage that the user has named.
"""

from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from typing import Final

from kvorum.client import Client
from kvorum.errors import CompactedError, ConfigError
from kvorum.golang.quote import quote
from kvorum.ops.errors import RefusedError
from kvorum.ops.keys.batches import Leases, Planned, Skip, compare_live
from kvorum.ops.keys.history_reader import Gap, History, in_thread
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.ops.keys.reader import FIRST_REVISION, changes, compare_reads, oldest_revision
from kvorum.ops.keys.replay_cost import warn_of_replay
from kvorum.ops.keys.rollback import compacted_error
from kvorum.ops.keys.sealed import SealedKeys
from kvorum.proto.kv_pb2 import Event, KeyValue
lazy from kvorum.ops.archive.archive import Archive

SEE_HISTORY: Final = "`kvorum keys history KEY` shows a key's versions"


async def plan_undelete(
    client: Client, found: Iterable[KeyValue], *, without_lease: bool = False
) -> AsyncGenerator[Planned]:
    """Plan to create those of the found keys that are missing."""
    leases = Leases(client, without_lease)
    async for change, skip in compare_live(client, found):
        if change.before is None:
            yield (change, skip) if skip else await leases.check(change)
        elif change.after is not None and change.after.value != change.before.value:
            yield change, Skip.NEWER


async def require_revision(history: History, keys: Range, revision: int) -> None:
    """Raise ConfigError for a revision in the cluster's future."""
    if not history.is_foreign and revision > (now := await history.newest(keys)):
        raise ConfigError(f"there is no revision {revision} yet; the current one is {now}")


async def find_state(history: History, keys: Range, revision: int, found: SealedKeys) -> None:
    """Add the keys of a range at a revision. A typing error must not look like a success."""
    await require_revision(history, keys, revision)
    try:
        async for kv in history.read(keys, revision):
            found.add(kv)
    except CompactedError:
        raise await compacted_error(history.client, keys, f"revision {revision}") from None
    if not found:
        raise RefusedError(f"there was no such key at revision {revision}", SEE_HISTORY)


async def find_deleted_by(history: History, keys: Range, revision: int, found: SealedKeys) -> None:
    """Add the keys of a range that one revision has deleted."""
    await require_revision(history, keys, revision)
    states = history.read(keys, revision - 1), history.read(keys, revision)
    try:
        async for change in compare_reads(*states):
            if change.before is not None and change.after is None:
                found.add(change.before)
    except CompactedError:
        raise await compacted_error(history.client, keys, f"revision {revision - 1}") from None
    if not found:
        raise RefusedError(f"revision {revision} deleted no such key", SEE_HISTORY)


async def find_last_value(
    history: History,
    key: bytes,
    since: int = 0,
    is_intact: Callable[[KeyValue], bool] = lambda _: True,
) -> tuple[int, KeyValue]:
    """Return the last revision at which a deleted key was intact, and its value then.

    If the key exists, that is its life before the current one.

    Raises:
        RefusedError: the history has no such value, or has a gap after it.
    """
    point, gap, end = await history.newest((key, b"")), None, 0
    live = [] if history.is_foreign else (await history.client.kv.get(key, revision=point)).kvs
    created = live[0].create_revision if live else 0
    async with aclosing(history.versions(key, point, since)) as versions:
        async for version in versions:
            if isinstance(version, Gap):
                point, end = version.low, version.high
                gap = gap or (version if version.low != history.named_revision else None)
            elif version.version and version.create_revision == created:
                point, gap = version.mod_revision - 1, None
            elif not version.version or not is_intact(version):
                point = version.mod_revision - 1
            elif gap:
                raise RefusedError(
                    f"{quote(key)} may have changed in {gap}, which no backup has",
                    f"to restore it as it was last seen, pass --to-revision={point}",
                )
            else:
                return point, version
    if history.archive is None:
        raise await compacted_error(history.client, (key, b""), "this key")
    span = f"after revision {end}" if not point and end else "in the history"
    gaps = f", which lacks {gap}" if gap and gap.low else ""
    if end and end <= since:
        advice = "pass an earlier --since"
    else:
        advice = "check the name" + (", or pass an older backup" if end and not point else "")
    reason = f"no deletion of {quote(key)} was found {span}{gaps}"
    raise RefusedError(reason, advice + history.archive.other_lineages)


async def find_deleted_since(history: History, keys: Range, since: int, found: SealedKeys) -> int:
    """Add the keys of a range that were deleted after a revision, with their last values.

    Returns:
        The revision at which the history ends, if that is after `since`; otherwise 0.
    """
    client, archive = history.client, history.archive
    last: dict[bytes, int] = {}
    """The revision before each key's last change if that is a deletion, and otherwise 0."""
    at = await history.newest(keys)
    if not history.is_foreign:
        now, at = at, max(since, await oldest_revision(client, keys))
        await warn_of_replay(client, keys, history.warn)
        async for event in changes(client, keys, at, now):
            last[event.kv.key] = event.kv.mod_revision - 1 if event.type == Event.DELETE else 0
    if archive is not None:
        if 0 < history.named_revision < at or history.is_foreign:
            at = archive.newest
            await in_thread(_add_state, archive, keys, at, last)
        at = await in_thread(_add_deletions, archive, keys, since, at, last)
    async for kv in history.values_at(
        {key: revision for key, revision in last.items() if revision}
    ):
        found.add(kv)
    return at if at > max(since, FIRST_REVISION) else 0


def _add_state(archive: Archive, keys: Range, revision: int, last: dict[bytes, int]) -> None:
    """Count all keys of a revision as deleted after it. Those that exist will not be written."""
    for kv in archive.read(keys, revision):
        last.setdefault(kv.key, revision)


def _add_deletions(
    archive: Archive, keys: Range, since: int, until: int, last: dict[bytes, int]
) -> int:
    """Return the revision that the search has reached."""
    for change in archive.changes(since, until):
        if not isinstance(change, Gap):
            revision, key, stored = change
            if is_in_range(key, keys):
                last.setdefault(key, 0 if stored else revision - 1)
        elif not change.low:
            return change.high
        elif change.is_one_step:
            _add_state(archive, keys, change.low, last)
        else:
            # The state before the gap lacks what was deleted earlier in the search.
            advice = "pass a later --since, or restore all missing keys as they were "
            if 0 < since < change.low:
                advice += f"at that time with --to-revision={since}, or "
            raise RefusedError(
                f"keys may have been deleted in {change}, which no backup has",
                f"{advice}before the gap with --to-revision={change.low}",
            )
    return since
