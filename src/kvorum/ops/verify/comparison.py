"""The comparison of running members, for `doctor`, the console and every rolling operation.

Equal HashKVs show that the keys are the same. But healthy members can also have unequal ones
(`key_digest` says why), so a mismatch is settled by reading the keys. HashKV does not cover leases,
users and roles, so those are always read.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from kvorum.client import Client
from kvorum.errors import Code, CompactedError, WireError, status_of
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.status.connection_errors import is_auth_error, reason_of
from kvorum.ops.status.member_reads import is_compacted, read_revision
from kvorum.ops.verify.inventory import AUTH_REVISION, READ_S_MAX, Inventory, read_inventory
from kvorum.ops.verify.key_digest import choose_block_keys, read_block, read_digest, read_oldest
from kvorum.ops.verify.verdict import SAME, Verdict, first_difference
from kvorum.proto.alarms import DATABASE_DAMAGED
from kvorum.proto.rpc_pb2 import HashKVResponse
from kvorum.proto.versions import Version

ATTEMPTS: Final = 4
PAUSE_S: Final = 0.5
"""The delay before the second attempt; it grows with each further one."""
CONFIRMATIONS: Final = 3
HASH_ROUNDS: Final = 3
HASH_KV_SINCE: Final = Version(3, 3)


@dataclass(frozen=True, slots=True, kw_only=True)
class Comparison:
    """The result of comparing members at one revision."""

    verdict: Verdict
    outliers: Mapping[int, str] = field(default_factory=dict)
    """By ID: how a member differs from the majority. Empty if there is no majority."""
    revision: int = 0
    hashes: Mapping[int, int | None] = field(default_factory=dict)
    """Each member's HashKV at `revision`, if it has one."""
    compact_revision: int = -1
    """The one that the first member has reported with its hash."""
    inventory: Inventory = field(default_factory=dict)
    """That of the first member."""
    is_denied: bool = False
    """The verdict is unknown because the user lacks the root role."""
    has_met_damage: bool = False
    """The verdict is unknown because a member has found its database damaged."""


async def compare_members(
    client: Client, view: ClusterView, members: Sequence[MemberView], timeout_s: float
) -> Comparison:
    """Compare voting members. An attempt that a compaction or an election disturbs is repeated."""
    reason = "no voting member is healthy"
    comparer = _Comparer(client, view, members, timeout_s)
    try:
        async with asyncio.timeout(timeout_s):
            for attempt in range(ATTEMPTS if members else 0):
                await asyncio.sleep(attempt * PAUSE_S)
                try:
                    return await comparer.compare()
                except WireError as error:
                    reason = reason_of(error)
                    if is_auth_error(error):
                        verdict = Verdict.unknown(f"{reason}; this needs the root role")
                        return Comparison(verdict=verdict, is_denied=True)
                    if comparer.damaged:
                        verdict = Verdict.unknown(f"{comparer.damaged} has a damaged database")
                        return Comparison(verdict=verdict, has_met_damage=True)
    except TimeoutError:
        reason = f"the comparison took longer than {timeout_s:g} s"
    if comparer.suspicion:
        reason = (
            f"{comparer.suspicion}, and the search for the key that differs has not ended: {reason}"
        )
    return Comparison(verdict=Verdict.unknown(reason))


async def read_hash(
    client: Client, view: ClusterView, member: MemberView, revision: int, timeout_s: float
) -> HashKVResponse | None:
    """Return a HashKV that the member computes now; None if it cannot for that revision.

    For the revision of a compaction, a member returns the hash that it has cached then, and the
    response does not say so. Revision 0 avoids the cache, but serves only until the next write.

    Raises:
        WireError: a request has failed.
    """
    if view.oldest_version < HASH_KV_SINCE:
        return None
    hash_kv = partial(client.maintenance.hash_kv, member.endpoint, timeout_s=timeout_s)
    may_be_cached = partial(is_compacted, client, member.endpoint, revision, READ_S_MAX)
    try:
        if not await may_be_cached():
            response = await hash_kv(revision=revision)
            if not await may_be_cached():  # a compaction may have come in between
                return response
        if await read_revision(client, member.endpoint, READ_S_MAX) != revision:
            return None
        response = await hash_kv(revision=0)
    except WireError as error:
        if isinstance(error, CompactedError) or status_of(error) == Code.UNIMPLEMENTED:
            return None
        raise
    return response if response.header.revision == revision else None


def _hashes_of(responses: Mapping[int, HashKVResponse | None]) -> dict[int, int | None]:
    return {id_: response.hash if response else None for id_, response in responses.items()}


def _are_equal(values: Mapping[int, int | None]) -> bool:
    return len({*values.values()}) == 1 and None not in values.values()


@dataclass(slots=True)
class _Comparer:
    client: Client
    view: ClusterView
    members: Sequence[MemberView]
    timeout_s: float
    suspicion: str = ""
    """Whose hash differs, until the keys have confirmed or refuted that."""
    damaged: str = ""
    """The label of a member at which a read has met damage. Its error does not name it."""

    async def compare(self) -> Comparison:
        client, view = self.client, self.view
        # A compaction between two members' hashes makes them differ. Another round is much cheaper
        # than reading the keys.
        for _ in range(HASH_ROUNDS):
            revisions = await self._revisions()
            revision = min(revisions.values())
            responses = await self._read_hashes(revision)
            hashes = _hashes_of(responses)
            if _are_equal(revisions) and _are_equal(hashes):
                break
            self.suspicion = self._describe_hashes(responses) or self.suspicion
        else:
            # The hashes never agreed, so the keys decide.
            if len(self.members) > 1 and (
                mismatch := await self._compare_keys(revisions)
                or await self._compare_history(revision)
            ):
                return mismatch
        self.suspicion = ""
        inventories = await self._each(partial(read_inventory, client, view))
        first = responses[self.members[0].id]
        return await self._compare_inventories(inventories) or Comparison(
            verdict=SAME,
            revision=revision,
            hashes=hashes,
            compact_revision=first.compact_revision if first else -1,
            inventory=inventories[self.members[0].id],
        )

    def _describe_hashes(self, responses: Mapping[int, HashKVResponse | None]) -> str:
        """Name the members whose hash differs, unless a compaction explains that."""
        known = [(one.label, hashed) for one in self.members if (hashed := responses[one.id])]
        counts = Counter(hashed.hash for _, hashed in known)
        if len(counts) < 2 or len({hashed.compact_revision for _, hashed in known}) > 1:
            return ""
        odd = [label for label, hashed in known if 2 * counts[hashed.hash] <= len(self.members)]
        if len(odd) == len(known):
            return f"the hashes of {' and '.join(odd)} differ, without a majority"
        return f"the hash of {' and '.join(odd)} differs from the majority's"

    async def _read_hashes(self, revision: int) -> dict[int, HashKVResponse | None]:
        return await self._each(
            lambda member: read_hash(self.client, self.view, member, revision, self.timeout_s)
        )

    async def _revisions(self) -> dict[int, int]:
        """Return, by member ID, the revision at which to compare it.

        Writes go on, so a first round of reads finds the newest revision of any member. In a second
        round, every healthy member has reached that, and is compared there. A member that is still
        below it has lost writes, and gets its own revision.
        """

        def read(member: MemberView) -> Awaitable[int]:
            return read_revision(self.client, member.endpoint, READ_S_MAX)

        newest = max((await self._each(read)).values())
        return {id_: min(later, newest) for id_, later in (await self._each(read)).items()}

    async def _compare_keys(
        self, revisions: Mapping[int, int], kind: str = "key"
    ) -> Comparison | None:
        """Compare each member's keys at its revision. Return the mismatch, or None."""
        client, first = self.client, self.members[0]
        size = await choose_block_keys(client, first, revisions[first.id])
        digests = await self._each(lambda one: read_digest(client, one, revisions[one.id], size))

        async def describe(usual: MemberView, odd: MemberView) -> str:
            if (start := digests[usual.id].first_mismatch(digests[odd.id])) is None:
                return (
                    f"{odd.label} is at revision {revisions[odd.id]}, and {usual.label} at"
                    f" {revisions[usual.id]}"
                )
            expected = await read_block(client, usual, revisions[usual.id], start, size)
            found = await read_block(client, odd, revisions[odd.id], start, size)
            return first_difference(kind, expected, found, (usual.label, odd.label)).reason

        return await self._judge({id_: (revisions[id_], digests[id_]) for id_ in digests}, describe)

    async def _compare_history(self, revision: int) -> Comparison | None:
        """Compare the keys at the oldest revision, and at the first whose hashes differ.

        Watches and reads still serve old revisions. Bisection finds a damaged one without a replay.
        """
        oldest = max((await self._each(partial(read_oldest, self.client))).values())
        equal, unequal = oldest, revision
        probed = oldest + 1  # healthy members differ from the start
        while unequal - equal > 1:
            if _are_equal(_hashes_of(await self._read_hashes(probed))):
                equal = probed
            else:
                unequal = probed
            probed = (equal + unequal) // 2
        for past in (past for past in (unequal, oldest) if past < revision):
            revisions = {member.id: past for member in self.members}
            with suppress(CompactedError):  # then no member serves it any more
                if mismatch := await self._compare_keys(revisions, "history of"):
                    return mismatch
        return None

    async def _compare_inventories(self, first: Mapping[int, Inventory]) -> Comparison | None:
        """Compare the leases, users and roles, which cannot be read at a revision.

        Healthy members can give different answers, for example if a lease expires between their
        responses. So an item that differs is read again, `CONFIRMATIONS` times. Each round includes
        everything that any member had applied in the round before, so a difference in timing
        changes some member's answer. Only an item whose answers all stay the same counts as a
        divergence.
        """

        def answers(read: Mapping[int, Inventory], item: tuple[str, str]) -> list[int | None]:
            return [inventory.get(item) for inventory in read.values()]

        items = {item for inventory in first.values() for item in inventory}
        suspects = [item for item in items if len({*answers(first, item)}) > 1]
        for _ in range(CONFIRMATIONS):
            if suspects:
                again = await self._each(partial(read_inventory, self.client, self.view))
                suspects = [one for one in suspects if answers(again, one) == answers(first, one)]
        if not suspects:
            return None
        kind, name = item = min(suspects, key=lambda item: (item[0] == AUTH_REVISION, item))
        values = {id_: inventory.get(item) for id_, inventory in first.items()}

        async def describe(usual: MemberView, odd: MemberView) -> str:
            expected, found = values[usual.id], values[odd.id]
            if kind == AUTH_REVISION:
                return f"{odd.label} has the {kind} {found}, and {usual.label} {expected}"
            usual_items = [] if expected is None else [(name.encode(), expected)]
            odd_items = [] if found is None else [(name.encode(), found)]
            return first_difference(kind, usual_items, odd_items, (usual.label, odd.label)).reason

        return await self._judge(values, describe)

    async def _judge(
        self,
        values: Mapping[int, Hashable],
        describe: Callable[[MemberView, MemberView], Awaitable[str]],
    ) -> Comparison | None:
        """Describe each member whose value is not the most common one; None if all are equal."""
        ((common, count),) = Counter(values.values()).most_common(1)
        usual = next(member for member in self.members if values[member.id] == common)
        outliers = {
            member.id: await describe(usual, member)
            for member in self.members
            if values[member.id] != common
        }
        if not outliers:
            return None
        verdict = Verdict.diverged("; ".join(outliers.values()))
        return Comparison(verdict=verdict, outliers=outliers if 2 * count > len(values) else {})

    async def _each[T](self, read: Callable[[MemberView], Awaitable[T]]) -> dict[int, T]:
        async def read_at(member: MemberView) -> T:
            try:
                return await read(member)
            except WireError as error:
                if DATABASE_DAMAGED in str(error):
                    self.damaged = member.label
                raise

        tasks = [asyncio.ensure_future(read_at(member)) for member in self.members]
        try:
            results = await asyncio.gather(*tasks)
        except WireError:
            for task in tasks:  # a long read must not go on beside the next attempt
                task.cancel()
            await asyncio.wait(tasks)
            raise
        return {member.id: result for member, result in zip(self.members, results, strict=True)}
