"""A rolling restart: every member moves to another version or implementation, one at a time.

Who exchanges the program of a member is not known here: `exchanging`, a command, or a person. It
shows when the member answers as the target. So an interrupted run is simply repeated, and members
that have moved are skipped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from kvorum.client import Client
from kvorum.errors import WireError
from kvorum.ops.cluster_status import ClusterView, MemberView, look
from kvorum.ops.connection_errors import reason_of
from kvorum.ops.errors import OperationError, Say
from kvorum.ops.implementation import NAMES, implementation_of
from kvorum.ops.members.execute import hand_over
from kvorum.ops.upgrade.preflight import minor_of
from kvorum.ops.upgrade.replace_binary import Swap
from kvorum.proto.versions import Version

LOOK_S = 0.5

_OLD_PROGRAM_STARTS = (
    "its old program still starts on its data as long as another member has not moved"
)
_EXPORT_FIRST = (
    "Kvorum starts on its data directory as it is, and stock etcd after an export with etcdutl"
    " migrate --format stock"
)

Exchange = Callable[[MemberView], Awaitable[Swap | None]]
"""Has the program of a member exchanged, or tells somebody to do it; may return a way back."""
Verify = Callable[[ClusterView], Awaitable[None]]
"""Raises OperationError if the cluster is not as it should be after a member has moved."""


@dataclass(frozen=True, slots=True)
class Target:
    """What a member is to run."""

    version: Version
    implementation: str = ""
    """Empty: either."""

    def __str__(self) -> str:
        return f"{NAMES.get(self.implementation, '')} {self.version.short}".lstrip()

    async def is_run_by(self, client: Client, member: MemberView) -> bool:
        if minor_of(member) != self.version.cluster:
            return False
        wanted = self.implementation
        return not wanted or await implementation_of(client, member.endpoint) == wanted


async def pending_members(client: Client, view: ClusterView, target: Target) -> list[MemberView]:
    """Return the members that do not run `target` yet, the leader last."""
    pending = [one for one in view.members if not await target.is_run_by(client, one)]
    return sorted(pending, key=lambda one: (one.id == view.leader_id, one.label))


@dataclass(frozen=True, slots=True)
class RollingRestart:
    """Moves the members of one cluster.

    Attributes:
        wait_s: how long one member may take, until all are healthy again.
    """

    client: Client
    target: Target
    exchange: Exchange
    say: Say
    wait_s: float
    verify: Verify | None = None

    async def run(self) -> ClusterView:
        """Move every member; return the cluster when it is healthy again.

        Raises:
            OperationError: a member does not come back as it should. The others go on.
        """
        view = await self._wait_healthy("the cluster is not healthy")
        while pending := await pending_members(self.client, view, self.target):
            member = pending[0]
            if member.id == view.leader_id and len(view.healthy) > 1:
                await hand_over(self.client, view, member, self.say)
            view = await self._move(member)
            self.say(f"{member.label} runs {self.target}, and the cluster is healthy")
        return view

    async def _move(self, member: MemberView) -> ClusterView:
        old = Target(minor_of(member) or self.target.version)
        if self.target.implementation:
            old = Target(old.version, await implementation_of(self.client, member.endpoint))
        self.say(f"{member.label}: stop it, and start {self.target} on the same data")
        swap = await self.exchange(member)
        trouble = f"{member.label} does not come back with {self.target}"
        try:
            view = await self._wait_healthy(
                trouble, member, self.target, swap.check if swap else None
            )
        except OperationError as error:
            if swap is None or not await self._may_restart(member):
                advice = _EXPORT_FIRST if self.target.implementation else _OLD_PROGRAM_STARTS
                raise OperationError(
                    f"{error}. Look at its log; {advice}. Then give the same command again"
                ) from None
            self.say(f"{trouble}: rolling it back")
            swap.back()
            await self._wait_healthy(f"{trouble}, nor as it was", member, old, swap.repair)
            raise OperationError(f"{error}. It runs as before. Look at its log") from None
        if self.verify is not None:
            await self.verify(view)
        return view

    async def _may_restart(self, member: MemberView) -> bool:
        """Whether that does no harm: the member does not serve, or all others do."""
        try:
            view = await look(self.client)
        except WireError:
            return True
        now = view.member(member.id)
        return now is not None and (now.status is None or not view.check_well())

    async def _wait_healthy(
        self,
        trouble: str,
        member: MemberView | None = None,
        target: Target | None = None,
        meanwhile: Callable[[], None] | None = None,
    ) -> ClusterView:
        """Return the cluster once it is healthy, and `member` runs `target`."""
        give_up = asyncio.get_running_loop().time() + self.wait_s
        while True:
            try:
                view = await look(self.client)
            except WireError as error:  # the only endpoint may be the member that restarts
                problems = [reason_of(error)]
            else:
                now = member and view.member(member.id)
                problems = view.check_well()
                if not problems and (
                    not (now and target) or await target.is_run_by(self.client, now)
                ):
                    return view
            if asyncio.get_running_loop().time() > give_up:
                reason = "; ".join(problems) or "it runs another program"
                raise OperationError(f"{trouble} in {self.wait_s:g} s ({reason})")
            if meanwhile is not None:
                try:
                    meanwhile()
                except OperationError as error:
                    raise OperationError(f"{trouble} ({error})") from None
            await asyncio.sleep(LOOK_S)
