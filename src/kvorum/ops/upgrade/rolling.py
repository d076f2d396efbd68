"""A rolling restart into another version or implementation, one member at a time.

The binary may be replaced by `replace_binary`, a shell command or the operator; this module only
waits until the member reports the target. An interrupted run is therefore simply repeated, and
finished members are skipped.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from kvorum.client import Client
from kvorum.errors import WireError
from kvorum.ops.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.ops.connection_errors import reason_of
from kvorum.ops.errors import OperationError, ProgressCallback
from kvorum.ops.implementation import KVORUM, NAMES, implementation_of
from kvorum.ops.members.execute import transfer_leadership
from kvorum.ops.upgrade.preflight import minor_version
from kvorum.ops.upgrade.replace_binary import BinarySwap
from kvorum.proto.versions import Version

POLL_INTERVAL_S = 0.5

_OLD_BINARY_STARTS = (
    "its old binary still starts on its data as long as another member is not upgraded"
)
_EXPORT_FIRST = (
    "Kvorum starts on its data directory as it is, and stock etcd after an export with etcdutl"
    " migrate --format stock"
)

RestartMember = Callable[[MemberView], Awaitable[BinarySwap | None]]
"""Restarts a member with the new binary, or prompts for that; may return a rollback."""
Verify = Callable[[ClusterView], Awaitable[None]]
"""Raises OperationError if the cluster fails verification after a member's restart."""


@dataclass(frozen=True, slots=True)
class Target:
    """The version and the implementation that a member is to run."""

    version: Version
    implementation: str = ""
    """Empty: either implementation."""

    def __str__(self) -> str:
        if self.implementation == KVORUM:
            return f"Kvorum (emulating etcd {self.version.short})"
        return f"{NAMES.get(self.implementation, '')} {self.version.short}".lstrip()

    async def is_run_by(self, client: Client, member: MemberView) -> bool:
        if minor_version(member) != self.version.cluster:
            return False
        implementation = self.implementation
        return (
            not implementation or await implementation_of(client, member.endpoint) == implementation
        )


async def pending_members(client: Client, view: ClusterView, target: Target) -> list[MemberView]:
    """Return the members that do not run `target` yet, the leader last."""
    pending = [member for member in view.members if not await target.is_run_by(client, member)]
    return sorted(pending, key=lambda member: (member.id == view.leader_id, member.label))


@dataclass(frozen=True, slots=True)
class RollingRestart:
    """Restarts the members of one cluster in turn.

    Attributes:
        wait_s: the timeout, per member, for the cluster to be healthy again.
    """

    client: Client
    target: Target
    restart_member: RestartMember
    report_progress: ProgressCallback
    wait_s: float
    verify: Verify | None = None

    async def run(self) -> ClusterView:
        """Restart every pending member; return the status once the cluster is healthy again.

        Raises:
            OperationError: a member did not come back. The others keep running.
        """
        view = await self._wait_healthy("the cluster is not healthy")
        while pending := await pending_members(self.client, view, self.target):
            member = pending[0]
            if member.id == view.leader_id and len(view.healthy) > 1:
                await transfer_leadership(self.client, view, member, self.report_progress)
            view = await self._move(member)
            self.report_progress(f"{member.label} runs {self.target}, and the cluster is healthy")
        return view

    async def _move(self, member: MemberView) -> ClusterView:
        old = Target(minor_version(member) or self.target.version)
        if self.target.implementation:
            old = Target(old.version, await implementation_of(self.client, member.endpoint))
        swap = await self.restart_member(member)
        failure = f"{member.label} did not come back with {self.target}"
        try:
            view = await self._wait_healthy(
                failure, member, self.target, swap.check if swap else None
            )
        except OperationError as error:
            if swap is None or not await self._may_restart(member):
                advice = _EXPORT_FIRST if self.target.implementation else _OLD_BINARY_STARTS
                raise OperationError(
                    f"{error}. Check its server log; {advice}. Then run the same command again"
                ) from None
            self.report_progress(f"{failure}: rolling it back")
            swap.roll_back()
            await self._wait_healthy(f"{failure}, nor after the rollback", member, old, swap.repair)
            raise OperationError(f"{error}. It was rolled back. Check its server log") from None
        if self.verify is not None:
            await self.verify(view)
        return view

    async def _may_restart(self, member: MemberView) -> bool:
        """Return whether a restart is safe: the member is down, or the cluster is healthy."""
        try:
            view = await fetch_cluster_status(self.client)
        except WireError:
            return True
        now = view.member(member.id)
        return now is not None and (now.status is None or not view.find_problems())

    async def _wait_healthy(
        self,
        failure: str,
        member: MemberView | None = None,
        target: Target | None = None,
        on_poll: Callable[[], None] | None = None,
    ) -> ClusterView:
        """Return the cluster once it is healthy, and `member` runs `target`."""
        deadline = asyncio.get_running_loop().time() + self.wait_s
        while True:
            try:
                view = await fetch_cluster_status(self.client)
            except WireError as error:  # the only endpoint may be the member that restarts
                problems = [reason_of(error)]
            else:
                now = member and view.member(member.id)
                problems = view.find_problems()
                if not problems and (
                    not (now and target) or await target.is_run_by(self.client, now)
                ):
                    return view
            if asyncio.get_running_loop().time() > deadline:
                reason = "; ".join(problems) or "it still runs another binary"
                raise OperationError(f"{failure} in {self.wait_s:g} s ({reason})")
            if on_poll is not None:
                try:
                    on_poll()
                except OperationError as error:
                    raise OperationError(f"{failure} ({error})") from None
            await asyncio.sleep(POLL_INTERVAL_S)
