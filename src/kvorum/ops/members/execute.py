"""Executes a membership change plan (`kvorum.ops.members.plan`) on a running cluster.

Each step is idempotent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence, Set
from contextlib import contextmanager
from functools import partial
from typing import TypeVar

from kvorum.client import Client
from kvorum.errors import (
    LearnerNotReadyError,
    MemberExistsError,
    MemberNotFoundError,
    MemberNotLearnerError,
    PeerUrlExistsError,
    StatusError,
    UnavailableError,
    UnhealthyClusterError,
    WireError,
)
from kvorum.ops.baseline import DataLossError, VerificationError, record_baseline, verify_baseline
from kvorum.ops.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.ops.errors import OperationError, ProgressCallback, RefusedError
from kvorum.ops.members.plan import Action, NewMember, Step, check_can_remove
from kvorum.ops.members.removals import finish_removals, record_removal

RETRY_S = 0.2
POLL_INTERVAL_S = 0.5
CHANGE_S_MAX = 30.0
"""The timeout of one membership change, which needs all members connected for 5 s."""
SETTLE_S_MAX = 30.0
"""The timeout for the cluster to become healthy after the last step."""

ALREADY_APPLIED = (
    MemberExistsError,  # the ID is derived from the URLs and the current second
    PeerUrlExistsError,
    MemberNotFoundError,
    MemberNotLearnerError,
)

T = TypeVar("T")

StartCallback = Callable[[NewMember, str], None]
"""Called when a new member must be started, with its `--initial-cluster`."""


async def retry_member_change(change: Callable[[], Awaitable[T]]) -> T | None:
    """Retry a membership RPC while the cluster is unavailable or unhealthy.

    Retrying is safe: a change that is already applied, by this or a concurrent command, is
    rejected, and None is returned.
    """
    while True:
        try:
            return await change()
        except (UnavailableError, UnhealthyClusterError, StatusError) as error:
            # Without a leader, stock 3.5 returns `Unknown: context deadline exceeded`.
            if isinstance(error, StatusError) and "deadline exceeded" not in error.message:
                raise
            await asyncio.sleep(RETRY_S)
        except ALREADY_APPLIED:
            return None


async def remove_member(client: Client, member_id: int) -> None:
    """Remove a member, and return once a linearizable member list confirms it.

    `not found` alone is not enough: it may come from a lagging member.
    """
    while True:
        await retry_member_change(partial(client.cluster.member_remove, member_id))
        listed = await retry_member_change(client.cluster.member_list)
        if listed and listed.members and all(member_id != member.ID for member in listed.members):
            return
        await asyncio.sleep(RETRY_S)


async def transfer_leadership(
    client: Client, view: ClusterView, leader: MemberView, report_progress: ProgressCallback
) -> None:
    """Transfer leadership to another member, so that writes do not wait for an election."""
    transferee = next(member for member in view.healthy if member.id != leader.id)
    report_progress(f"  transferring leadership from {leader.label} to {transferee.label}")
    try:
        await client.maintenance.move_leader(transferee.id, leader.endpoint)
    except WireError as error:
        report_progress(f"  the transfer failed ({error.message}); the others will elect a leader")


class PlanExecutor:
    """Executes the steps of a plan in order.

    Args:
        client: a client of the cluster.
        begin: called when a new member must be started.
        report_progress: receives a line for each step.
        join_s_max: the timeout for a new member to catch up.
    """

    def __init__(
        self,
        client: Client,
        begin: StartCallback,
        report_progress: ProgressCallback,
        join_s_max: float,
    ) -> None:
        self._client, self._begin, self._report_progress, self._join_s_max = (
            client,
            begin,
            report_progress,
            join_s_max,
        )

    async def execute(self, steps: Sequence[Step]) -> ClusterView:
        """Execute the steps, wait until the cluster is healthy, and return its status.

        Raises:
            RefusedError: the members' data differs, or cannot be compared.
            VerificationError: the cluster does not continue the state before a step.
            OperationError: a step timed out or has become unsafe; running the command again resumes
                from there.
        """
        view = await self._settled(whole=not steps)
        # A member that leaves may be the one with the wrong data.
        leaving = {step.target.id for step in steps if isinstance(step.target, MemberView)}
        baseline = await record_baseline(self._client, view, _staying(view, leaving))
        report = self._report_progress
        for step in steps:
            report(step.text)
            with self._explained(step):
                await self._take(step)
                view = await self._settled(whole=step is steps[-1])
                baseline = baseline.with_members(_intended_ids(baseline.member_ids, view, steps))
                baseline = await verify_baseline(
                    self._client, baseline, view, _staying(view, leaving), on_compacted=report
                )
        check_outcome(view, steps)
        if not view.find_problems():
            finish_removals(view)
        return view

    @contextmanager
    def _explained(self, step: Step) -> Iterator[None]:
        """Say what state an interruption or a failed verification leaves."""
        try:
            yield
        except DataLossError:
            raise  # a second run would take what is left as its baseline
        except VerificationError as error:
            raise VerificationError(
                f"{error}. The last step is done ({step.text}). See `kvorum doctor`, then run the"
                " same command again"
            ) from None
        except (KeyboardInterrupt, asyncio.CancelledError):
            self._report_progress(
                "interrupted: the membership change is unfinished. To resume, run the same command"
                " again"
            )
            raise

    async def _take(self, step: Step) -> None:
        target = step.target
        if isinstance(target, MemberView):
            await self._remove(target, step)
        elif step.action is Action.ADD:
            add = partial(self._client.cluster.member_add, target.peer_urls, learner=True)
            await self._change(add, step)
        elif step.action is Action.JOIN:
            await self._join(target)
        else:
            await self._promote(target)

    async def _remove(self, member: MemberView, step: Step) -> None:
        view = await fetch_cluster_status(self._client)
        try:
            if view.member(member.id) is not None:  # otherwise an earlier run has removed it
                check_can_remove(view, [member])
        except RefusedError as error:
            raise OperationError(f"the cluster has changed meanwhile: {error}") from None
        record_removal(view, member)
        if view.leader_id == member.id:
            await transfer_leadership(
                self._client, view, view.member(member.id) or member, self._report_progress
            )
        # It may be the only endpoint that was given, and will stop responding.
        self._client.use_endpoints(
            [other.endpoint for other in view.members if other.endpoint and other.id != member.id]
        )
        await self._change(partial(remove_member, self._client, member.id), step)

    async def _change(self, change: Callable[[], Awaitable[object]], step: Step) -> None:
        try:
            async with asyncio.timeout(CHANGE_S_MAX):
                await retry_member_change(change)
        except TimeoutError:
            raise OperationError(
                f"the cluster did not accept this change within {CHANGE_S_MAX:g} s: {step.text}. "
                "See `kvorum member list`, then run the same command again"
            ) from None

    async def _join(self, new: NewMember) -> None:
        """Request the new member's start, and wait until it has caught up.

        It must respond here: the leader alone would also promote a learner that has since died.
        """
        view = await fetch_cluster_status(self._client)
        if _find_member(view, new).status is None:
            self._begin(new, initial_cluster(view.members, new))
        reported = ""
        deadline = asyncio.get_running_loop().time() + self._join_s_max
        while (state := _progress(view, new)) != _CAUGHT_UP:
            if state != reported:
                self._report_progress(f"  {state}")
                reported = state
            if asyncio.get_running_loop().time() > deadline:
                raise OperationError(
                    f"{new.name} has not caught up in {self._join_s_max:g} s ({state}). Check its "
                    "server log, then run the same command again to resume"
                )
            await asyncio.sleep(POLL_INTERVAL_S)
            view = await fetch_cluster_status(self._client)
        self._report_progress(f"  {state}")

    async def _promote(self, new: NewMember) -> None:
        view = await fetch_cluster_status(self._client)
        promote = partial(self._client.cluster.member_promote, _find_member(view, new).id)
        try:
            async with asyncio.timeout(self._join_s_max):
                while True:
                    try:
                        await retry_member_change(promote)
                        return
                    except LearnerNotReadyError:
                        await asyncio.sleep(POLL_INTERVAL_S)
                    except StatusError:
                        # A stock member that has just lost leadership responds "unknown error".
                        leader_id, view = view.leader_id, await fetch_cluster_status(self._client)
                        if not _find_member(view, new).is_learner:
                            return
                        if view.leader_id == leader_id:
                            raise
        except TimeoutError:
            raise OperationError(
                f"{new.name} cannot be promoted: it stays too far behind the leader. Check its "
                "server log, then run the same command again"
            ) from None

    async def _settled(self, *, whole: bool) -> ClusterView:
        """Return the status once a quorum or the `whole` cluster is healthy, or at the timeout."""
        deadline = asyncio.get_running_loop().time() + SETTLE_S_MAX
        while True:
            view = await fetch_cluster_status(self._client)
            is_settled = not view.find_problems() if whole else view.has_quorum
            if is_settled or asyncio.get_running_loop().time() > deadline:
                return view
            await asyncio.sleep(POLL_INTERVAL_S)


def _intended_ids(before: Set[int], view: ClusterView, steps: Sequence[Step]) -> Set[int]:
    """Return the member IDs after those changes of the plan that `view` shows.

    A concurrent run of the same command may be some steps ahead.
    """
    ids = set(before)
    for target in (step.target for step in steps):
        if isinstance(target, NewMember):
            ids |= {member.id for member in view.members if target.matches(member)}
        elif view.member(target.id) is None:
            ids.discard(target.id)
    return ids


def _staying(view: ClusterView, leaving: Set[int]) -> Sequence[MemberView]:
    """Return the healthy members that stay, or else those that they will get the data from."""
    return [member for member in view.healthy if member.id not in leaving] or view.healthy


def check_outcome(view: ClusterView, steps: Sequence[Step]) -> None:
    """Confirm by IDs and names that the steps took effect.

    Raises:
        OperationError: the membership was changed concurrently.
    """
    for step in steps:
        target = step.target
        if isinstance(target, MemberView):
            if view.member(target.id) is not None:
                raise OperationError(f"{target.label} is still a member")
        elif (joined := _find_member(view, target)).is_learner or not joined.name:
            raise OperationError(f"{target.name} is not a started voting member")


def initial_cluster(members: Sequence[MemberView], new: NewMember) -> str:
    """Return `--initial-cluster` for a new member that is already in the member list."""
    return ",".join(
        f"{new.name if new.is_at(member) else member.name}={url}"
        for member in members
        for url in member.peer_urls
    )


_CAUGHT_UP = "it has caught up"


def _progress(view: ClusterView, new: NewMember) -> str:
    """Describe a new member's progress."""
    joined = _find_member(view, new)
    if not joined.name:
        return "waiting for it to start"
    if joined.status is None:
        urls = ", ".join(joined.client_urls)
        return f"it has started, but is not yet reachable at {urls}: {joined.error}"
    return "it is catching up" if view.problem_of(joined) else _CAUGHT_UP


def _find_member(view: ClusterView, new: NewMember) -> MemberView:
    for member in view.members:
        if new.matches(member):
            return member
        if new.is_at(member):
            raise OperationError(
                f"the member at {', '.join(member.peer_urls)} is {member.label}, not {new.name}"
            )
    raise OperationError(f"{new.name} was removed concurrently")
