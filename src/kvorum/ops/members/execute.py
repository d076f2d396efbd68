"""Executes a membership change plan (`kvorum.ops.members.plan`) on a running cluster.

Each step is idempotent.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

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
)
from kvorum.ops.maintenance.journal import open_journal
from kvorum.ops.maintenance.rolling import RollingOperation
from kvorum.ops.members.plan import Action, NewMember, Step, check_can_remove
from kvorum.ops.members.removals import finish_removals, record_removal
from kvorum.ops.operation.errors import OperationError, RefusedError
from kvorum.ops.operation.polling import WaitTimeoutError, poll_until
from kvorum.ops.status.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.ops.status.invocation import Invocation
from kvorum.proto.alarms import alarm_name
from kvorum.proto.rpc_pb2 import AlarmMember

RETRY_S = 0.2
CHANGE_S_MAX = 30.0
"""The timeout of one membership change, which needs all members connected for 5 s."""
SETTLE_S_MAX = 30.0
"""The timeout for the cluster to become healthy after a step."""

ALREADY_APPLIED = (
    MemberExistsError,  # the ID is derived from the URLs and the current second
    PeerUrlExistsError,
    MemberNotFoundError,
    MemberNotLearnerError,
)


StartCallback = Callable[[NewMember, str], None]
"""Called when a new member must be started, with its `--initial-cluster`."""


async def retry_member_change[T](change: Callable[[], Awaitable[T]]) -> T | None:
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


async def disarm_alarms(client: Client, alarms: Sequence[AlarmMember]) -> None:
    """Disarm a leaving member's alarms. etcd keeps them, and they would go on rejecting writes."""
    for alarm in alarms:
        await client.maintenance.disarm(alarm.memberID, alarm.alarm)


class PlanExecutor:
    """Executes the steps of a plan in order. `view` is the cluster for which they were planned.

    `begin` is called when a new member must be started, which then has `join_s_max` to catch up.
    """

    def __init__(
        self,
        invocation: Invocation,
        view: ClusterView,
        steps: Sequence[Step],
        begin: StartCallback,
        join_s_max: float,
    ) -> None:
        self._client, self._report_progress = invocation.client, invocation.report_progress
        self._steps, self._begin, self._join_s_max = steps, begin, join_s_max
        leaving = {step.target.id for step in steps if isinstance(step.target, MemberView)}
        self._rolling = RollingOperation(
            invocation,
            open_journal("member", view.id, view.client_urls),
            SETTLE_S_MAX,
            problems_of=lambda view: (
                [] if len(view.voting) >= view.quorum else view.find_problems()
            ),
            voters_of=lambda view: view.healthy,
            leaving=leaving,
        )

    async def execute(self) -> ClusterView:
        """Check the data, execute the steps unless it is a dry run, and return the status.

        Raises:
            RefusedError: the members' data differs, and not only that of a minority that leaves.
            OperationError: a step timed out, has become unsafe or has failed the verification.
                Running the command again resumes from there.
        """
        view = await self._rolling.wait("the cluster has not regained its quorum")
        await self._rolling.begin(view)
        if self._rolling.invocation.dry_run:
            return view
        for step in self._steps:
            self._report_progress(step.text)
            touched = step.target.id if isinstance(step.target, MemberView) else 0
            view = await self._rolling.step(view, step.text, partial(self._take, step), touched)

        async def look() -> str | None:
            nonlocal view
            view = await fetch_cluster_status(self._client)
            return "; ".join(view.find_problems()) or None

        with suppress(WaitTimeoutError):  # the caller reports the problems
            await poll_until(look, SETTLE_S_MAX, "the cluster has not become healthy")
            finish_removals(view)
        check_outcome(view, self._steps)
        await self._rolling.finish(view)
        return view

    async def _take(self, step: Step) -> None:
        target = step.target
        if isinstance(target, MemberView):
            await self._remove(target, step)
            return
        await self._relieve_unfit_leader()
        if step.action is Action.ADD:
            add = partial(self._client.cluster.member_add, target.peer_urls, learner=True)
            await self._change(add, step)
        elif step.action is Action.JOIN:
            await self._join(target)
        else:
            await self._promote(target)

    async def _relieve_unfit_leader(self) -> None:
        """Transfer the leadership away from a member that is damaged or is to be removed.

        A new member gets its data from the leader, and wrong data may be the reason to replace one.
        """

        async def look() -> str | None:
            view = await fetch_cluster_status(self._client)
            leader = view.member(view.leader_id)
            unfit = {*self._rolling.leaving, *self._rolling.outliers}
            if leader is None or not (leader.is_damaged or leader.id in unfit):
                return None
            return None if await self._rolling.move_leader(view, leader) else "it still leads"

        await poll_until(look, CHANGE_S_MAX, "the old member has not handed over the leadership")

    async def _check_removal(self, member: MemberView) -> ClusterView:
        """Return the cluster's status, or raise OperationError if the removal is no longer safe."""
        view = await fetch_cluster_status(self._client)
        try:
            if view.member(member.id) is not None:  # otherwise an earlier run has removed it
                check_can_remove(view, [member])
        except RefusedError as error:
            raise OperationError(f"the cluster has changed meanwhile: {error}") from None
        return view

    async def _remove(self, member: MemberView, step: Step) -> None:
        view = await self._check_removal(member)
        if member.id == view.leader_id:
            await self._rolling.move_leader(view, view.member(member.id) or member)
            view = await self._check_removal(member)
        record_removal(view, member)
        # It may be the only endpoint that was given, and will stop responding.
        others = [other for other in view.members if other.endpoint and other.id != member.id]
        self._client.use_endpoints([str(other.endpoint) for other in others])
        await self._change(partial(remove_member, self._client, member.id), step)
        alarms = [alarm for alarm in view.alarms if alarm.memberID == member.id]
        await self._change(partial(disarm_alarms, self._client, alarms), step)
        for alarm in alarms:
            self._report_progress(f"  disarmed its {alarm_name(alarm.alarm)} alarm")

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

        async def look() -> str | None:
            return _lag(await fetch_cluster_status(self._client), new)

        def report(state: str) -> None:
            self._report_progress(f"  {state}")

        try:
            await poll_until(look, self._join_s_max, f"{new.name} has not caught up", report)
        except WaitTimeoutError as error:
            advice = "Check its server log, then run the same command again to resume"
            raise OperationError(f"{error}. {advice}") from None
        report("it has caught up")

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
                        await asyncio.sleep(RETRY_S)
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


def _lag(view: ClusterView, new: NewMember) -> str | None:
    """Return why a new member has not caught up; None if it has."""
    joined = _find_member(view, new)
    if not joined.name:
        return "waiting for it to start"
    if joined.status is None:
        urls = ", ".join(joined.client_urls)
        return f"it has started; waiting for it to respond at {urls} (so far: {joined.error})"
    return "it is catching up" if view.problem_of(joined) else None


def _find_member(view: ClusterView, new: NewMember) -> MemberView:
    for member in view.members:
        if new.matches(member):
            return member
        if new.is_at(member):
            raise OperationError(
                f"the member at {', '.join(member.peer_urls)} is {member.label}, not {new.name}"
            )
    raise OperationError(f"{new.name} was removed concurrently")
