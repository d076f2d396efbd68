"""The history of keys: what the cluster still has, and behind its compaction an archive's.

An archive reads backups (`ops.archive`). A *foreign* one is of another history than the cluster's.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from itertools import batched
from typing import TYPE_CHECKING

from kvorum.client import Client
from kvorum.errors import CompactedError
from kvorum.ops.keys.pager import PAGE_KEYS, Range, is_in_range
from kvorum.ops.keys.reader import (
    FIRST_REVISION,
    KeyAt,
    changes,
    compare_reads,
    oldest_revision,
    read,
    read_at,
)
from kvorum.ops.keys.replay_cost import warn_of_replay
from kvorum.ops.operation.errors import ProgressCallback
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.runtime.threads import start_call

if TYPE_CHECKING:  # a dataclass would load a lazy type of its field
    from kvorum.ops.archive.archive import Archive


@dataclass(frozen=True, slots=True)
class Gap:
    """The changes in the revisions `(low, high]` are unknown. The state at `low` is known.

    If `low` is 0, the history ends here.
    """

    low: int
    high: int

    @property
    def is_one_step(self) -> bool:
        """Whether it is one revision, which the states on both sides then show."""
        return self.low > 0 and self.high == self.low + 1

    def __str__(self) -> str:
        if self.is_one_step:
            return f"revision {self.high}"
        return f"the revisions {self.low + 1} to {self.high}"


async def in_thread[T](work: Callable[..., T], *arguments: object) -> T:
    """Read an archive while the client keeps its connection. A hung store blocks no exit."""
    return await asyncio.wrap_future(start_call(partial(work, *arguments)))


@dataclass(frozen=True, slots=True)
class History:
    """Reads keys at any revision. With a foreign archive, all revisions are that archive's.

    For a revision that it lacks, a method raises CompactedError, or with an archive RefusedError.
    """

    client: Client
    archive: Archive | None = None
    warn: ProgressCallback | None = None
    """Is told before a replay that burdens the cluster."""

    @property
    def is_foreign(self) -> bool:
        return self.archive is not None and self.archive.is_foreign

    @property
    def named_revision(self) -> int:
        """The last revision of an archive that is a snapshot file or foreign; otherwise 0."""
        archive = self.archive
        return archive.newest if archive and (archive.is_file or archive.is_foreign) else 0

    async def newest(self, keys: Range) -> int:
        if self.archive and self.is_foreign:
            return self.archive.newest
        return (await self.client.kv.get(keys[0], count_only=True)).header.revision

    async def read(
        self, keys: Range, revision: int, *, keys_only: bool = False
    ) -> AsyncGenerator[KeyValue]:
        """Yield the keys of a range at a revision, in order."""
        start = b""
        if not self.is_foreign:
            try:
                async for kv in read(self.client, keys, revision, keys_only=keys_only):
                    start = kv.key + b"\0"
                    yield kv
                return
            except CompactedError:
                if self.archive is None:
                    raise
        assert self.archive is not None
        for kv in await in_thread(self.archive.read, keys, revision):
            if kv.key >= start:
                yield kv

    async def values_at(
        self, wanted: Collection[KeyAt], *, may_lack: bool = False
    ) -> AsyncGenerator[KeyValue]:
        """Yield keys in any order, each at its own revision, if it existed then.

        With `may_lack`, a key whose revision is not in the history is left out too.
        """
        if wanted and not self.is_foreign:
            any_key, _ = min(wanted)  # the probe needs one that the user may read
            oldest = await oldest_revision(self.client, (any_key, b""))
            live = sorted((key, revision) for key, revision in wanted if revision >= oldest)
            wanted = [(key, revision) for key, revision in wanted if revision < oldest]
            for some in batched(live, PAGE_KEYS, strict=False):
                for kv in filter(None, (await read_at(self.client, some)).values()):
                    yield kv
        if (archive := self.archive) is None:
            if wanted and not may_lack:
                raise CompactedError
            return
        if may_lack:
            revisions = {revision for _, revision in wanted}
            covered = await in_thread(lambda: set(filter(archive.covers, revisions)))
            wanted = [(key, revision) for key, revision in wanted if revision in covered]
        for kv in await in_thread(archive.values_at, wanted):
            yield kv

    async def time_of(self, revision: int) -> int:
        """Return when a revision was stored, in Unix ms; 0 if that is unknown."""
        return await in_thread(self.archive.time_of, revision) if self.archive else 0

    async def deletions(
        self, keys: Range, since: int, until: int = 0
    ) -> AsyncGenerator[KeyAt | Gap]:
        """Yield the deletions in the revisions `(since, until]`, newest first.

        A gap is followed by the keys that it has lost, as if its first revision had deleted them.
        """
        at = until or await self.newest(keys)
        if not self.is_foreign:
            now, at = at, min(at, max(since, await oldest_revision(self.client, keys)))
            if at < now:
                await warn_of_replay(self.client, keys, self.warn, at)
            events = changes(self.client, keys, at, now)
            found = [(e.kv.key, e.kv.mod_revision) async for e in events if e.type == Event.DELETE]
            for deletion in reversed(found):
                yield deletion
        elif not until:  # the cluster may lack any key of another history
            async for kv in self.read(keys, at):
                yield kv.key, at + 1
        older: list[KeyAt | Gap] = [Gap(low=0, high=at)] if at > max(since, FIRST_REVISION) else []
        if self.archive:
            older = await in_thread(_find_deletions, self.archive, keys, since, at)
        for one in older:
            if not (isinstance(one, Gap) and one.is_one_step):
                yield one
            if isinstance(one, Gap) and one.low:
                async for deletion in self.lost_in(keys, one):
                    yield deletion

    async def lost_in(self, keys: Range, gap: Gap) -> AsyncGenerator[KeyAt]:
        """Yield the deletions that the states on both sides show. This needs no replay."""
        async for change in compare_reads(self.read(keys, gap.low), self.read(keys, gap.high)):
            if change.before and (not change.after or change.after.create_revision > gap.low):
                yield change.key, gap.low + 1

    async def versions(
        self, key: bytes, until: int, since: int = 0
    ) -> AsyncGenerator[KeyValue | Gap]:
        """Yield a key's versions from the revision `until` backwards. A deletion has version 0.

        Each value leads to the one before it. Only a deletion has to be searched for, which the
        archive does back to the revision `since`.
        """
        at, is_absent = until, False
        if not self.is_foreign:
            oldest = await oldest_revision(self.client, (key, b""))
            if at >= oldest:
                at, is_absent = oldest, True
                async with aclosing(self._uncompacted_versions(key, oldest, until)) as kvs:
                    async for kv in kvs:
                        at, is_absent = min(kv.mod_revision - 1, oldest), kv.version == 1
                        yield kv
        while at > FIRST_REVISION:
            if self.archive is None:
                yield Gap(low=0, high=at)
                return
            found = await in_thread(_find_version, self.archive, key, since, at, is_absent)
            if found is None:
                return
            yield found
            if isinstance(found, Gap):
                at, is_absent = found.low, False
            else:
                at, is_absent = found.mod_revision - 1, found.version == 1

    async def _uncompacted_versions(
        self, key: bytes, oldest: int, at: int
    ) -> AsyncGenerator[KeyValue]:
        deletions: list[int] | None = None
        while at >= oldest:
            if kvs := (await self.client.kv.get(key, revision=at)).kvs:
                kv = kvs[0]
            else:
                if deletions is None:  # only a replay finds them
                    await warn_of_replay(self.client, (key, b""), self.warn)
                    events = changes(self.client, (key, b""), oldest, at)
                    deletions = [e.kv.mod_revision async for e in events if e.type == Event.DELETE]
                if not deletions:
                    return
                kv = KeyValue(key=key, mod_revision=deletions.pop())
            yield kv
            at = kv.mod_revision - 1


def _find_deletions(archive: Archive, keys: Range, since: int, until: int) -> list[KeyAt | Gap]:
    """Return an archive's gaps and deletions. Its changes are (revision, key, value or None)."""
    return [
        one if isinstance(one, Gap) else (one[1], one[0])
        for one in archive.changes(since, until)
        if isinstance(one, Gap) or (not one[2] and is_in_range(one[1], keys))
    ]


def _find_version(
    archive: Archive, key: bytes, since: int, at: int, is_absent: bool
) -> KeyValue | Gap | None:
    """Return a key's last version up to `at`, a gap, or None. `is_absent`: it had no value then."""
    if not is_absent:
        if not archive.covers(at):
            return Gap(archive.nearest_before(at), at)
        for kv in archive.values_at([(key, at)]):
            return kv
    for change in archive.changes(since, at):
        if not isinstance(change, Gap):
            if change[1] == key:
                return KeyValue(key=key, mod_revision=change[0])
        elif not change.is_one_step:
            return change
        elif archive.values_at([(key, change.low)]):
            return KeyValue(key=key, mod_revision=change.high)
    return Gap(low=0, high=min(since, at)) if since > FIRST_REVISION else None
