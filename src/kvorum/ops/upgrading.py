"""Moving the members of a cluster to another version, one at a time.

Who exchanges the program of a member is not known here: `exchanging`, a command, or a person. It
shows when the member answers with the new version. So a run that was broken off is begun again, and
members that have moved are passed over.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from kvorum.client import Client
from kvorum.errors import WireError
from kvorum.ops.changing import hand_over
from kvorum.ops.outcome import OperationError, Say
from kvorum.ops.unreachable import reason_of
from kvorum.ops.upgrade import members_to_move, minor_of
from kvorum.ops.view import ClusterView, MemberView, look
from kvorum.proto.versions import Version

LOOK_S = 0.5

Undo = Callable[[], None]
Exchange = Callable[[MemberView], Awaitable[Undo | None]]
"""Has the program of a member exchanged, or tells somebody to do it; may give a way back."""


async def move_all(
    client: Client, target: Version, exchange: Exchange, say: Say, wait_s: float
) -> ClusterView:
    """Move every member, the leader last; returns the cluster when it is well again.

    Args:
        client: of the cluster.
        target: the version to move to.
        exchange: see `Exchange`.
        say: told of each step.
        wait_s: how long a member may take, until all are well again.

    Raises:
        OperationError: a member does not come back as it should. The others go on.
    """
    view = await _wait_well(client, wait_s, "the cluster is not well")
    while moving := members_to_move(view, target):
        member = moving[0]
        if member.id == view.leader_id and len(view.healthy) > 1:
            await hand_over(client, view, member, say)
        say(f"{member.label}: stop it, and start {target.short} on the same data")
        undo = await exchange(member)
        trouble = f"{member.label} does not come back with {target.short}"
        try:
            view = await _wait_well(client, wait_s, trouble, member, target)
        except OperationError:
            if undo is None or not await _may_restart(client, member):
                raise
            say(f"{trouble}, so it gets its old start again")
            undo()
            await _wait_well(client, wait_s, f"{trouble}, nor as it was", member, minor_of(member))
            raise OperationError(
                f"{trouble} in {wait_s:g} s. It runs as before. Look at its log"
            ) from None
        say(f"{member.label} runs {target.short}, and the cluster is well")
    return view


async def _may_restart(client: Client, member: MemberView) -> bool:
    """Whether that does no harm: the member does not serve, or all others do."""
    try:
        view = await look(client)
    except WireError:
        return True
    now = view.member(member.id)
    return now is not None and (now.status is None or not view.check_well())


async def _wait_well(
    client: Client,
    wait_s: float,
    trouble: str,
    member: MemberView | None = None,
    target: Version | None = None,
) -> ClusterView:
    """The cluster once it is well, and `member` runs `target`."""
    give_up = asyncio.get_running_loop().time() + wait_s
    while True:
        try:
            view = await look(client)
        except WireError as error:  # the only endpoint may be the member that restarts
            problems = [reason_of(error)]
        else:
            now = view.member(member.id) if member is not None else None
            problems = view.check_well()
            if not problems and (now is None or minor_of(now) == target):
                return view
        if asyncio.get_running_loop().time() > give_up:
            reason = "; ".join(problems) or "it runs its old version"
            raise OperationError(
                f"{trouble} in {wait_s:g} s ({reason}). Look at its log; its old program still "
                "starts on its data as long as another member has not moved. Then give the same "
                "command again"
            )
        await asyncio.sleep(LOOK_S)
