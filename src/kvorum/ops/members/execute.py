"""Taking the steps of a change of members (`kvorum.ops.members.plan`) on a running cluster.

Each step can be taken twice: what it finds done already is well.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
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
from kvorum.ops.cluster_status import ClusterView, MemberView, look
from kvorum.ops.errors import OperationError, RefusedError, Say
from kvorum.ops.members.plan import Action, NewMember, Step, check_can_lose
from kvorum.ops.members.removals import record_removal

RETRY_S = 0.2
LOOK_S = 0.5
CHANGE_S_MAX = 30.0
"""For a change of the members. Before one, all of them must have been connected for 5 s."""
SETTLE_S_MAX = 30.0
"""After the last step, until the cluster is well."""
CAUGHT_UP_ENTRIES = 1_000
"""So few entries behind the others counts as caught up: they arrive in less than a second."""

DONE_ALREADY = (
    MemberExistsError,  # the id is made of the URLs and the second
    PeerUrlExistsError,
    MemberNotFoundError,
    MemberNotLearnerError,
)

T = TypeVar("T")

Begin = Callable[[NewMember, str], None]
"""Told when a new member is to be started, and with which `--initial-cluster`."""


async def insist(change: Callable[[], Awaitable[T]]) -> T | None:
    """Ask for a change again while the cluster elects a leader, or gets to know its members.

    Repeating it is safe: the second time it is refused, as done already, and None is returned. It
    may also be done by somebody else, who gave the same command.
    """
    while True:
        try:
            return await change()
        except (UnavailableError, UnhealthyClusterError, StatusError) as error:
            # Stock 3.5 gives `Unknown: context deadline exceeded` for want of a leader.
            if isinstance(error, StatusError) and "deadline exceeded" not in error.message:
                raise
            await asyncio.sleep(RETRY_S)
        except DONE_ALREADY:
            return None


async def remove_member(client: Client, member_id: int) -> None:
    """Remove a member; returns when a majority knows that it is gone.

    One member may say `not found` because it is behind the others, so its word alone does not do.
    """
    while True:
        await insist(partial(client.cluster.member_remove, member_id))
        listed = await insist(client.cluster.member_list)
        if listed and listed.members and all(member_id != one.ID for one in listed.members):
            return
        await asyncio.sleep(RETRY_S)


async def hand_over(client: Client, view: ClusterView, leader: MemberView, say: Say) -> None:
    """Have another member lead, so that writes do not wait for an election."""
    heir = next(one for one in view.healthy if one.id != leader.id)
    say(f"  {leader.label} leads: {heir.label} takes over")
    try:
        await client.maintenance.move_leader(heir.id, leader.endpoint)
    except WireError as error:
        say(f"  it does not ({error.message}); the others will elect a leader")


class Changer:
    """Takes steps, one after the other.

    Args:
        client: of the cluster.
        begin: see `Begin`.
        say: told of each step.
        join_s_max: how long a new member may take until it has caught up.
    """

    def __init__(self, client: Client, begin: Begin, say: Say, join_s_max: float) -> None:
        self._client, self._begin, self._say, self._join_s_max = client, begin, say, join_s_max

    async def take(self, steps: Sequence[Step]) -> ClusterView:
        """Take the steps and wait until the cluster is well; the cluster then.

        Raises:
            OperationError: a step takes too long, or would harm the cluster as it is by now; asking
                again goes on from there.
        """
        for step in steps:
            self._say(step.text)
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
        view = await self._settled()
        check_outcome(view, steps)
        return view

    async def _remove(self, member: MemberView, step: Step) -> None:
        view = await look(self._client)
        try:
            if view.member(member.id) is not None:  # or an earlier run has removed it
                check_can_lose(view, [member])
        except RefusedError as error:
            raise OperationError(f"the cluster has changed meanwhile: {error}") from None
        record_removal(view, member)
        if view.leader_id == member.id:
            await hand_over(self._client, view, view.member(member.id) or member, self._say)
        # It may be the only endpoint that was named, and it will not answer any more.
        self._client.use_endpoints(
            [one.endpoint for one in view.members if one.endpoint and one.id != member.id]
        )
        await self._change(partial(remove_member, self._client, member.id), step)

    async def _change(self, change: Callable[[], Awaitable[object]], step: Step) -> None:
        try:
            async with asyncio.timeout(CHANGE_S_MAX):
                await insist(change)
        except TimeoutError:
            raise OperationError(
                f"the cluster does not take this change for {CHANGE_S_MAX:g} s: {step.text}. "
                "See `kvorum member list`, then give the same command again"
            ) from None

    async def _join(self, new: NewMember) -> None:
        """Have the member started, and wait until it has the data.

        It must answer here. The leader alone would also promote one that has died meanwhile.
        """
        view = await look(self._client)
        if _found(view, new).status is None:
            self._begin(new, initial_cluster(view.members, new))
        told = ""
        give_up = asyncio.get_running_loop().time() + self._join_s_max
        while (state := _progress(view, new)) != _CAUGHT_UP:
            if state != told:
                self._say(f"  {state}")
                told = state
            if asyncio.get_running_loop().time() > give_up:
                raise OperationError(
                    f"{new.name} has not caught up in {self._join_s_max:g} s ({state}). "
                    "Look at its log, then give the same command again: it goes on from here"
                )
            await asyncio.sleep(LOOK_S)
            view = await look(self._client)
        self._say(f"  {state}")

    async def _promote(self, new: NewMember) -> None:
        member_id = _found(await look(self._client), new).id
        try:
            async with asyncio.timeout(self._join_s_max):
                while True:
                    try:
                        await insist(partial(self._client.cluster.member_promote, member_id))
                        return
                    except LearnerNotReadyError:
                        await asyncio.sleep(LOOK_S)
        except TimeoutError:
            raise OperationError(
                f"{new.name} cannot be promoted: it stays too far behind the leader. "
                "Look at its log, then give the same command again"
            ) from None

    async def _settled(self) -> ClusterView:
        """The cluster, once it is well; or as it is when it does not become so."""
        give_up = asyncio.get_running_loop().time() + SETTLE_S_MAX
        while True:
            view = await look(self._client)
            if not view.check_well() or asyncio.get_running_loop().time() > give_up:
                return view
            await asyncio.sleep(LOOK_S)


def check_outcome(view: ClusterView, steps: Sequence[Step]) -> None:
    """Confirm by ids and names that the steps have had their effect.

    Raises:
        OperationError: somebody else has changed the members meanwhile.
    """
    for step in steps:
        target = step.target
        if isinstance(target, MemberView):
            if view.member(target.id) is not None:
                raise OperationError(f"{target.label} is still a member")
        elif (joined := _found(view, target)).is_learner or not joined.name:
            raise OperationError(f"{target.name} is not a started voting member")


def initial_cluster(members: Sequence[MemberView], new: NewMember) -> str:
    """The value of `--initial-cluster` for a new member that is in the list already."""
    return ",".join(
        f"{new.name if new.is_at(one) else one.name}={url}"
        for one in members
        for url in one.peer_urls
    )


_CAUGHT_UP = "it has caught up"


def _progress(view: ClusterView, new: NewMember) -> str:
    """How far a new member is, in words."""
    joined = _found(view, new)
    if not joined.name:
        return "waiting for its start"
    if joined.status is None:
        urls = ", ".join(joined.client_urls)
        return f"it has started, and does not answer yet at {urls}: {joined.error}"
    ahead = max(one.status.raftAppliedIndex for one in view.members if one.status is not None)
    if ahead - joined.status.raftAppliedIndex > CAUGHT_UP_ENTRIES:
        return "it receives the data"
    return _CAUGHT_UP


def _found(view: ClusterView, new: NewMember) -> MemberView:
    for one in view.members:
        if new.matches(one):
            return one
        if new.is_at(one):
            raise OperationError(
                f"the member at {', '.join(one.peer_urls)} is {one.label}, not {new.name}"
            )
    raise OperationError(f"somebody has removed {new.name} meanwhile")
