"""Corruption checks: compares this member's KV hash with those of its peers.

    initial     before serving clients: a member that differs does not start
    periodic    on the leader, every `--corrupt-check-time`: the current hash
    compaction  on the leader, every `--compact-hash-check-time`: the compaction hashes

A mismatch raises the CORRUPT alarm, and all members reject KV requests until it is disarmed.

An unsettled hash (`HashKV.is_settled`) raises no alarm: without live keys it changes while a
compaction deletes rows, at a different time on each member. Stock reports false positives then.

Source: etcd server/etcdserver/corrupt.go; docs/facts/peer.md, "Corruption checks".
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from kvorum.cluster.ids import hex_id
from kvorum.cluster.members import Cluster
from kvorum.errors import KvorumError, StatusError, WireError
from kvorum.logs.logger import Logger
from kvorum.mvcc.compaction_hash import CompactionHash, CompactionHashes
from kvorum.server.interfaces.peers import PeerApiClient, PeerError
from kvorum.server.maintenance.key_hashes import Hashed


class InconsistentError(KvorumError):
    """The initial corruption check found a mismatch, so the member does not start."""

    def __init__(self, member_id: int) -> None:
        super().__init__(f"{hex_id(member_id)} found data inconsistency with peers")


@dataclass(frozen=True, slots=True)
class PeerHash:
    """A peer's HashKV response. `newest` is its current revision."""

    member_id: int
    value: int
    compact_revision: int
    newest: int


class CorruptionChecker:
    """Compares hashes with peers and raises CORRUPT for members that differ.

    Args:
        hash_here: returns the local KV hash at a revision (0: current).
        newest: returns the local current revision.
        wait_linearizable: the linearizable read barrier.
        raise_alarm: raises CORRUPT for a member ID, or for 0 if the member is unknown.
    """

    def __init__(
        self,
        member_id: int,
        cluster: Cluster,
        queries: PeerApiClient | None,
        hashes: CompactionHashes,
        *,
        hash_here: Callable[[int], Awaitable[Hashed]],
        newest: Callable[[], int],
        wait_linearizable: Callable[[], Awaitable[None]],
        raise_alarm: Callable[[int], Awaitable[object]],
        log: Logger,
    ) -> None:
        self._member_id = member_id
        self._cluster = cluster
        self._queries = queries
        self._hashes = hashes
        self._hash_here = hash_here
        self._newest = newest
        self._wait_linearizable = wait_linearizable
        self._raise_alarm = raise_alarm
        self._log = log
        self._checked_revision = 0

    # The three checks.

    async def check_initially(self) -> None:
        """Run the initial corruption check.

        Raises:
            InconsistentError
        """
        name = hex_id(self._member_id)
        self._log.info("starting initial corruption check", local_member_id=name)
        try:
            ours = await self._hash_here(0)
        except StatusError as error:  # no read serves the damage, and a quorum may need the member
            self._log.warn("skipped initial corruption check", local_member_id=name, error=error)
            return
        differing = 0
        for theirs in await self._fetch_peer_hashes(ours.revision):
            if theirs.value == ours.value or not ours.is_settled:
                continue
            fields = {
                "local_member_id": name,
                "local_member_revision": ours.revision,
                "local_member_compact_revision": ours.compact_revision,
                "local_member_hash": ours.value,
                "remote_peer_id": hex_id(theirs.member_id),
                "remote_peer_revision": theirs.newest,
                "remote_peer_compact_revision": theirs.compact_revision,
                "remote_peer_hash": theirs.value,
            }
            if theirs.compact_revision == ours.compact_revision:
                differing += 1
                self._log.warn("found different hash values from remote peer", **fields)
            else:
                self._log.warn("found different compact revision values from remote peer", **fields)
        if differing:
            raise InconsistentError(self._member_id)
        self._log.info("initial corruption checking passed; no corruption", local_member_id=name)

    async def check_now(self) -> None:
        """Run the periodic check. Call it on the leader.

        Raises:
            UnavailableError: the linearizable read failed.
        """
        first = await self._hash_here(0)  # 0: at the current revision
        peers = await self._fetch_peer_hashes(first.revision)
        await self._wait_linearizable()
        again = await self._hash_here(0)
        newest = self._newest()
        if (
            first.is_settled
            and (first.revision, first.compact_revision) == (again.revision, again.compact_revision)
            and first.value != again.value
        ):
            await self._corrupt(self._member_id, "found hash mismatch")
            return
        for theirs in peers:
            reason = _contradiction(theirs, first, again, newest)
            if reason is not None:
                await self._corrupt(theirs.member_id, reason)
                return  # one alarm at a time, as in stock
        self._log.info("finished peer corruption check", number_of_peers_checked=len(peers))

    async def check_compactions(self) -> None:
        """Compare the compaction hashes, newest first. Call it on the leader."""
        checked = 0
        for ours in self._hashes.newest_first():
            if ours.revision <= self._checked_revision:
                break
            checked += 1
            if await self._check_compaction(ours):
                break
        self._log.info("finished compaction hash check", number_of_hashes_checked=checked)

    async def _check_compaction(self, ours: CompactionHash) -> bool:
        """Compare one compaction hash. Returns True if older ones need no check."""
        peer_count = len(self._cluster.members()) - 1
        if not peer_count:
            return False
        by_hash: dict[int, list[int]] = {ours.value: [self._member_id]}
        compared_count = 0
        for theirs in await self._fetch_peer_hashes(ours.revision):
            if theirs.compact_revision != ours.compact_revision:
                self._log.warn(
                    "Skipped peer's hash",
                    peer_id=hex_id(theirs.member_id),
                    reason="the peer's CompactRevision doesn't match leader's",
                )
                continue
            compared_count += 1
            by_hash.setdefault(theirs.value, []).append(theirs.member_id)
        if len(by_hash) == 1:
            if compared_count == peer_count:
                self._checked_revision = max(self._checked_revision, ours.revision)
                self._log.info(
                    "successfully checked hash on whole cluster",
                    number_of_peers_checked=compared_count,
                    revision=ours.revision,
                    compactRevision=ours.compact_revision,
                )
                return True
            return False  # the skipped peers may have an older hash
        if not ours.is_settled:
            self._log.warn(
                "Skipped compaction hash",
                revision=ours.revision,
                reason="without a live key, a member that has yet to compact has another hash",
            )
            return False
        await self._accuse(ours, by_hash, quorum=(peer_count + 1) // 2 + 1)
        return True

    async def _accuse(
        self, ours: CompactionHash, by_hash: dict[int, list[int]], *, quorum: int
    ) -> None:
        """Raise the alarm for members outside the majority, or for ID 0 without a majority."""
        right = next((value for value, ids in by_hash.items() if len(ids) >= quorum), None)
        if right is None:
            self._log.error(
                "Detected compaction hash mismatch but cannot identify the corrupted members, "
                "so intentionally set the memberID as 0",
                leader_compact_revision=ours.compact_revision,
                leader_revision=ours.revision,
                leader_hash=ours.value,
            )
            await self._raise_alarm(0)
            return
        for value, ids in by_hash.items():
            if value == right:
                continue
            for member_id in ids:
                self._log.error(
                    "Detected compaction hash mismatch",
                    leader_compact_revision=ours.compact_revision,
                    leader_revision=ours.revision,
                    leader_hash=ours.value,
                    member_id=hex_id(member_id),
                    member_hash=value,
                )
                await self._raise_alarm(member_id)

    # Alarms and peer requests.

    async def _corrupt(self, member_id: int, reason: str) -> None:
        self._log.warn(reason, corrupted_member_id=hex_id(member_id))
        await self._raise_alarm(member_id)

    async def _fetch_peer_hashes(self, revision: int) -> list[PeerHash]:
        """Fetch the hashes of all peers that respond."""
        others = [member for member in self._cluster.members() if member.id != self._member_id]
        answers = await asyncio.gather(
            *(self._hash_of(member.id, member.peer_urls, revision) for member in others)
        )
        return [answer for answer in answers if answer is not None]

    async def _hash_of(
        self, member_id: int, urls: tuple[str, ...], revision: int
    ) -> PeerHash | None:
        if self._queries is None:
            return None
        try:
            payload = await self._queries.hash_kv(urls, revision)
            header = payload.get("header") or {}
            return PeerHash(
                member_id,
                int(payload.get("hash", 0)),
                int(payload.get("compact_revision", 0)),
                int(header.get("revision", 0)),
            )
        except (PeerError, ValueError, TypeError, AttributeError) as error:
            self._log.warn(
                "failed to get hash KV from peer",
                remote_peer_id=hex_id(member_id),
                requested_revision=revision,
                error=error,
            )
            return None


def _contradiction(theirs: PeerHash, first: Hashed, again: Hashed, newest: int) -> str | None:
    """Return how a peer contradicts the leader's hashes before and after asking it, or None."""
    if theirs.newest > newest:
        return "revision from follower must be less than or equal to leader's"
    if theirs.compact_revision > again.compact_revision:
        return "compact revision from follower must be less than or equal to leader's"
    if (
        first.is_settled
        and theirs.compact_revision == first.compact_revision
        and theirs.value != first.value
    ):
        return "same compact revision then hashes must match"
    return None


class CheckRound:
    """Runs a check periodically on the leader, one at a time."""

    def __init__(
        self, check: Callable[[], Awaitable[None]], is_leader: Callable[[], bool], log: Logger
    ) -> None:
        self._check = check
        self._is_leader = is_leader
        self._log = log
        self._task: asyncio.Task[None] | None = None

    def round(self) -> None:
        """Start the check, unless one is running."""
        if self._is_leader() and (self._task is None or self._task.done()):
            self._task = asyncio.ensure_future(self._run())

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        try:
            await self._check()
        except WireError as error:
            self._log.warn("failed to check hash KV", error=error)
