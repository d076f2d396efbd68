"""Runtime reconfiguration: member add, remove, update and promote.

Checks of local knowledge (connectivity, a learner's progress) run here, before the proposal. Checks
that all members must decide alike run at apply (`Cluster.validate`).

Source: docs/facts/peer.md, "Reconfiguration".
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from kvorum.cluster.ids import added_member_id, hex_id
from kvorum.cluster.member import Member
from kvorum.cluster.members import (
    Cluster,
    add_change,
    promote_change,
    remove_change,
    update_change,
)
from kvorum.cluster.urls import check_urls
from kvorum.errors import (
    ConfigError,
    LearnerNotReadyError,
    MemberBadUrlsError,
    MemberNotEnoughStartedError,
    MemberNotFoundError,
    MemberNotLearnerError,
    UnhealthyClusterError,
    WireError,
)
from kvorum.logs.logger import Logger
from kvorum.proto.capabilities import BASELINE, CONF_CHANGES
from kvorum.proto.raftpb import ConfChange, ConfChangeType
from kvorum.proto.versions import Version
from kvorum.raft import ProposalDroppedError
from kvorum.runtime.clock import monotonic_s, unix_ms
from kvorum.server.membership.connectivity import Connectivity

READY_PERCENT: Final = 90
"""The share of the leader's Raft log that a learner needs. Source: etcd (readyPercent)."""
IN_SYNC_S_MAX: Final = 1.0
"""How long a promotion waits for a learner that has just started.

It serves clients shortly before the leader knows its match index. Stock rejects at once.
"""
RETRY_S: Final = 0.1
COUNTS_NEW_MEMBER_SINCE: Final = Version(3, 6)
"""Since this version an add needs only the new quorum connected, not every voter.

Source: etcd (mayAddMember).
"""


LOGS_ROLE_SINCE: Final = Version(3, 5)
_RAFT_NAMES: Final[dict[int, str]] = {
    ConfChangeType.ADD_NODE: "ConfChangeAddNode",
    ConfChangeType.REMOVE_NODE: "ConfChangeRemoveNode",
    ConfChangeType.UPDATE_NODE: "ConfChangeUpdateNode",
    ConfChangeType.ADD_LEARNER_NODE: "ConfChangeAddLearnerNode",
}


class ReconfigurationNode(Protocol):
    """The part of the Raft node that `Reconfiguration` uses."""

    def propose_conf_change(self, change: ConfChange) -> None: ...
    def next_id(self) -> int: ...
    def matched(self) -> dict[int, int]:
        """Return each member's match index. Only valid on the leader."""
        ...


class Reconfiguration:
    """Validates, proposes and awaits membership changes.

    Args:
        strict: reject changes that risk the quorum (`--strict-reconfig-check`).
        version: the emulated version, which selects the rules.
        timeout_s: the timeout of a change.
        timeout_error: returns the error for a change that started at a given time.
        log: receives changes and rejections.
    """

    def __init__(
        self,
        own_id: int,
        cluster: Cluster,
        connectivity: Connectivity,
        node: ReconfigurationNode,
        *,
        strict: bool,
        version: Version,
        timeout_s: float,
        timeout_error: Callable[[float], WireError],
        log: Logger,
    ) -> None:
        self._own_id = own_id
        self._cluster = cluster
        self._connectivity = connectivity
        self._node = node
        self._strict = strict
        self._version = version
        self._timeout_s = timeout_s
        self._timeout_error = timeout_error
        self._log = log
        self._waiting: dict[int, asyncio.Future[Exception | None]] = {}
        """An error is a result here: asyncio logs an exception that its waiter left behind."""

    async def add(self, peer_urls: Sequence[str], *, is_learner: bool) -> Member:
        """Add a member, with a newly generated ID.

        Raises:
            RequestError, UnavailableError: with stock's texts.
        """
        urls = checked_urls(peer_urls)
        if self._strict:
            self._check_add(urls, is_learner=is_learner)
        member_id = self._free_id(urls)
        member = Member(id=member_id, peer_urls=urls, is_learner=is_learner)
        await self._change(lambda request_id: add_change(request_id, member))
        return member

    def _free_id(self, urls: Sequence[str]) -> int:
        """Generate an ID that was never used.

        IDs derive from the URLs and the time in seconds, so a member that is removed and added
        again within one second would collide.
        """
        unix_s = unix_ms() // 1000
        while self._cluster.is_removed(member_id := added_member_id(urls, unix_s)):
            unix_s += 1
        return member_id

    async def remove(self, member_id: int) -> None:
        if self._cluster.member(member_id) is None:
            raise MemberNotFoundError
        if self._strict:
            self._check_remove(member_id)
        await self._change(lambda request_id: remove_change(request_id, member_id))

    async def update(self, member_id: int, peer_urls: Sequence[str]) -> None:
        """Update a member's peer URLs.

        Stock accepts any text here, and crashes when it applies an invalid URL.
        """
        urls = checked_urls(peer_urls)
        member = self._cluster.member(member_id)
        is_learner = member is not None and member.is_learner
        await self._change(
            lambda request_id: update_change(request_id, member_id, urls, is_learner=is_learner)
        )

    async def promote(self, member_id: int) -> None:
        """Promote a learner. Call it on the leader, which alone knows the learner's progress.

        As in stock, `not in sync` takes precedence over `not a learner`.
        """
        member = self._cluster.member(member_id)
        if member is None:
            raise MemberNotFoundError
        deadline_s = monotonic_s() + IN_SYNC_S_MAX
        while not self._is_in_sync(member_id):
            just_started = member.is_learner and member.is_started and monotonic_s() < deadline_s
            if not just_started:
                raise LearnerNotReadyError
            await asyncio.sleep(RETRY_S)
        if not member.is_learner:
            raise MemberNotLearnerError
        if self._strict:
            self._check_promote(member_id)
        await self._change(lambda request_id: promote_change(request_id, member_id))

    def _is_in_sync(self, member_id: int) -> bool:
        matched = self._node.matched()
        # Not the leader's own index: one that has removed itself has none.
        return matched.get(member_id, 0) * 100 >= max(matched.values()) * READY_PERCENT

    def applied(self, change: ConfChange, before: Member | None, error: Exception | None) -> None:
        """Complete a committed change. Called from apply.

        Args:
            change: the configuration change.
            before: the member before it.
            error: the error if it was rejected.
        """
        if error is None and change.node_id:  # ID 0 is a no-op
            self._log_change(change, before)
        self._end(change.id, error)

    def fail_all(self, error: WireError) -> None:
        """Fail all pending changes, at shutdown."""
        for change_id in list(self._waiting):
            self._end(change_id, error)

    def _end(self, change_id: int, error: Exception | None) -> None:
        future = self._waiting.pop(change_id, None)
        if future is not None and not future.done():
            future.set_result(error)

    def _log_change(self, change: ConfChange, before: Member | None) -> None:
        """Log a change. Source: the log lines of 3.5.1 and 3.6.16."""
        log = self._log.bound(
            cluster_id=hex_id(self._cluster.id), local_member_id=hex_id(self._own_id)
        )
        member_id, member = hex_id(change.node_id), self._cluster.member(change.node_id)
        if member is None:
            urls = () if before is None else before.peer_urls
            log.warn(
                "removed member", removed_remote_peer_id=member_id, removed_remote_peer_urls=urls
            )
        elif before is None:
            role = {"added_peer_is_learner": member.is_learner}
            log.info(
                "added member",
                added_peer_id=member_id,
                added_peer_peer_urls=member.peer_urls,
                **(role if self._version >= LOGS_ROLE_SINCE else {}),
            )
        elif before.is_learner and not member.is_learner:
            log.info("promote member", promoted_member_id=member_id)
        else:
            log.info(
                "updated member",
                updated_remote_peer_id=member_id,
                updated_remote_peer_urls=member.peer_urls,
            )

    async def _change(self, make: Callable[[int], ConfChange]) -> None:
        change = make(self._node.next_id())
        CONF_CHANGES.get(change.type, BASELINE).require(self._cluster.usable_version(self._version))
        future = asyncio.get_running_loop().create_future()
        self._waiting[change.id] = future
        started_s = monotonic_s()
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._propose(change, future)
                error = await future
        except TimeoutError:
            raise self._timeout_error(started_s) from None
        finally:
            self._waiting.pop(change.id, None)
        if error is not None:
            raise error
        self._log.info(
            "applied a configuration change through raft",
            local_member_id=hex_id(self._own_id),
            raft_conf_change=_RAFT_NAMES[change.type],
            raft_conf_change_node_id=hex_id(change.node_id),
        )

    async def _propose(self, change: ConfChange, ended: asyncio.Future[Exception | None]) -> None:
        """Propose, retrying while there is no leader, until the member stops."""
        while not ended.done():
            try:
                self._node.propose_conf_change(change)
            except ProposalDroppedError:
                await asyncio.wait((ended,), timeout=RETRY_S)
            else:
                return

    # Checks of `--strict-reconfig-check`.

    def _check_add(self, peer_urls: Sequence[str], *, is_learner: bool) -> None:
        """Reject an add that risks the quorum.

        Raises:
            MemberNotEnoughStartedError, UnhealthyClusterError
        """
        try:
            if not is_learner:
                self._cluster.check_add_voter()
        except MemberNotEnoughStartedError as error:
            self._refused("add", "not enough healthy members", ",".join(peer_urls), error)
            raise
        voters = self._cluster.voters()
        if self._version < COUNTS_NEW_MEMBER_SINCE:
            needed = len(voters)
        else:
            # The quorum after the add. A single voter is exempt, or its cluster could never grow.
            needed = 1 if len(voters) == 1 else (len(voters) + 1) // 2 + 1
        if self._connectivity.healthy(voters) < needed:
            refusal = UnhealthyClusterError()
            reason = (
                "local member has not been connected to all peers, reconfigure breaks active quorum"
            )
            self._refused("add", reason, ",".join(peer_urls), refusal)
            raise refusal

    def _check_remove(self, member_id: int) -> None:
        """Reject a removal that leaves fewer connected voters than the new quorum.

        Raises:
            MemberNotEnoughStartedError, UnhealthyClusterError
        """
        try:
            self._cluster.check_remove(member_id)
        except MemberNotEnoughStartedError as error:
            self._refused("remove", "not enough healthy members", hex_id(member_id), error)
            raise
        member = self._cluster.member(member_id)
        assert member is not None, member_id
        if member.is_learner or not self._connectivity.is_reachable(member_id):
            return  # removing it costs no live vote
        voters = self._cluster.voters()
        if self._connectivity.healthy(voters) - 1 < (len(voters) - 1) // 2 + 1:
            refusal = UnhealthyClusterError()
            reason = (
                "local member has not been connected to all peers, reconfigure breaks active quorum"
            )
            self._refused("remove", reason, hex_id(member_id), refusal)
            raise refusal

    def _check_promote(self, member_id: int) -> None:
        """Reject a promotion that leaves too few started voters for the new quorum.

        Raises:
            MemberNotEnoughStartedError
        """
        try:
            self._cluster.check_promote()
        except MemberNotEnoughStartedError as error:
            self._refused("promote", "not enough healthy members", hex_id(member_id), error)
            raise

    def _refused(self, action: str, reason: str, member: str, error: WireError) -> None:
        self._log.warn(
            f"rejecting member {action} request; {reason}",
            local_member_id=hex_id(self._own_id),
            **{f"requested_member_{action}": member},
            error=error,
        )


def checked_urls(peer_urls: Sequence[str]) -> tuple[str, ...]:
    """Validate a client's peer URLs and sort them, as etcd stores them.

    Raises:
        MemberBadUrlsError
    """
    try:
        return check_urls(peer_urls)
    except ConfigError:
        raise MemberBadUrlsError from None
