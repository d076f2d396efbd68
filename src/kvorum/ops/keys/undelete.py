"""Selects deleted keys. An undelete only creates keys, so it can be repeated.

A deleted key's last value is known only if no gap lies between its deletion and today: in a gap,
it may have been written again. Such a search is refused, and names the point to ask for instead.
The one exception is the gap after a snapshot file or a lineage that the user has named.
A *gap* is revisions whose changes are unknown, and a *lineage* one history's backups.
"""

from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final

from kvorum.client import Client
from kvorum.errors import CompactedError
from kvorum.golang.quote import quote
from kvorum.ops.keys.batches import Leases, Planned, Skip, compare_live
from kvorum.ops.keys.history_reader import Gap, History
from kvorum.ops.keys.kubernetes import NAMESPACES, root_of, split_key
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.ops.keys.rollback import compacted_error, explaining_revisions
from kvorum.ops.keys.sealed import SealedKeys
from kvorum.ops.operation.errors import RefusedError
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

SEE_DELETIONS: Final = "`kvorum keys deletions` lists what was deleted"


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The deletions that a command names. With a namespace, `key` is the API server's prefix."""

    key: bytes
    is_prefix: bool = False
    namespace: bytes = b""
    revisions: Sequence[range] = ()
    point: int = 0
    """Each key of this revision counts as deleted by the next."""
    since: int = 0
    """The search for deletions goes back no further than this revision."""

    @property
    def keys(self) -> Range:
        return prefix_range(self.key) if self.is_prefix or self.namespace else (self.key, b"")

    @property
    def main_key(self) -> bytes:
        return self.key + NAMESPACES + self.namespace if self.namespace else self.key

    def has(self, key: bytes) -> bool:
        if not self.namespace:
            return is_in_range(key, self.keys)
        is_likely = self.namespace in key and root_of(key) == self.key  # cheap, and rarely true
        return is_likely and (key == self.main_key or split_key(key)[1] == self.namespace)

    def has_revision(self, revision: int) -> bool:
        return any(revision in span for span in self.revisions)


async def plan_undelete(
    client: Client,
    found: Iterable[KeyValue],
    *,
    without_lease: bool = False,
    names_newer: bool = True,
) -> AsyncGenerator[Planned]:
    """Plan to create the found keys that are missing. `names_newer` reports rewritten ones too."""
    leases = Leases(client, without_lease)
    async for change, skip in compare_live(client, found):
        if change.before is None:
            yield (change, skip) if skip else await leases.check(change)
        elif names_newer and change.after and change.after.value != change.before.value:
            yield change, Skip.NEWER


async def find_deleted(
    history: History, selection: Selection, found: SealedKeys
) -> tuple[dict[bytes, int], int]:
    """Add the last values of the selected keys. A typing error must not look like a success.

    Returns:
        The revision that has deleted each key, and the one at which the history has ended too
        early for the search, or 0.
    """
    keys, end = selection.keys if selection.is_prefix else (selection.main_key, b""), 0
    last = max((span[-1] for span in selection.revisions), default=0)
    first = min((span[0] - 1 for span in selection.revisions), default=selection.point)
    async with explaining_revisions(history, keys, first, last):
        if selection.point:
            deleted = {}
            async for kv in history.read(keys, first):
                found.add(kv)
                deleted[kv.key] = first + 1
            if not deleted:
                raise RefusedError(f"there was no such key at revision {first}", SEE_DELETIONS)
            return deleted, 0
        if selection.revisions:
            deleted = await _find_in_revisions(history, selection, first, last)
        elif selection.is_prefix:
            deleted, end = await _find_since(history, keys, selection.since)
        else:
            deleted = {keys[0]: await find_last_deletion(history, keys[0], selection.since)}
        async for kv in history.values_at([(key, at - 1) for key, at in deleted.items()]):
            found.add(kv)
    return deleted, end


async def _find_in_revisions(
    history: History, selection: Selection, since: int, until: int
) -> dict[bytes, int]:
    deleted: dict[bytes, int] = {}
    keys, span = selection.keys, Gap(since, until)
    is_step = span.is_one_step and not selection.namespace
    async for one in (
        history.lost_in(keys, span) if is_step else history.deletions(keys, since, until)
    ):
        if isinstance(one, Gap):
            if history.archive is None:
                raise CompactedError
            raise RefusedError(f"no backup has {one}", SEE_DELETIONS)
        if selection.has(one[0]) and selection.has_revision(one[1]):
            deleted.setdefault(*one)
    if not deleted:
        raise RefusedError(f"{span} deleted no such key", SEE_DELETIONS)
    return deleted


async def _find_since(history: History, keys: Range, since: int) -> tuple[dict[bytes, int], int]:
    """Return what `find_deleted` does, for all deletions after the revision `since`."""
    deleted: dict[bytes, int] = {}
    async for one in history.deletions(keys, since):
        if not isinstance(one, Gap):
            deleted.setdefault(*one)
        elif not one.low:
            return deleted, one.high
        elif one.low != history.named_revision:
            # The state before the gap lacks what was deleted earlier in the search.
            advice = "pass a later --since, or restore all missing keys as they were "
            if 0 < since < one.low:
                advice += f"at that time with --to-revision={since}, or "
            raise RefusedError(
                f"keys may have been deleted in {one}, which no backup has",
                f"{advice}before the gap with --to-revision={one.low}. {SEE_DELETIONS}",
            )
    return deleted, 0


async def find_last_deletion(history: History, key: bytes, since: int = 0) -> int:
    """Return the revision that has ended a key's last life, or the one before its current life.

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
            elif version.version and version.create_revision == created:  # of the current life
                point, gap = version.mod_revision - 1, None
            elif not version.version:  # a deletion
                point = version.mod_revision - 1
            elif gap:
                raise RefusedError(
                    f"{quote(key)} may have changed in {gap}, which no backup has",
                    f"to restore it as it was last seen, pass --to-revision={point}",
                )
            else:  # the deleted value, which the key still had at `point`
                return point + 1
    if live:
        raise RefusedError(f"{quote(key)} exists, and no deletion of it is known", SEE_DELETIONS)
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
