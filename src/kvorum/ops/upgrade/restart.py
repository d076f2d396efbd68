"""One step of an upgrade or migration: the restart of a member, and its rollback.

The binary may be replaced by `replace_binary`, a shell command or the operator; each is a
`BinarySwap`. This module waits until the member reports the target, and else starts it as before.

Once the cluster version has risen, the old version no longer starts. An only member raises it by
itself, and nobody can be asked about it while that member is down. It may also rise during a
rollback. So a member that stays down with the old version is started with the new one again.
"""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NoReturn

from kvorum.errors import ConfigError, WireError
from kvorum.ops.maintenance.journal import RestartEntry
from kvorum.ops.maintenance.rolling import RollingOperation
from kvorum.ops.maintenance.target import Target
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.operation.polling import WaitTimeoutError, poll_until, race
from kvorum.ops.status.cluster_status import ClusterView, fetch_cluster_status
from kvorum.ops.upgrade.pod_watch import KUBEADM_WAIT_S
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.ops.upgrade.swaps import BinarySwap, resume_swap
from kvorum.proto.versions import Version, parse_version
from kvorum.runtime.threads import start_call

Check = Callable[[], str | None]  # see `BinarySwap.check`

CHECK_INTERVAL_S: Final = 0.5
EITHER_BINARY: Final = (
    "Kvorum and stock etcd can both start on its data directory. If Kvorum 0.8.0 or older ran on it"
    " last, stock etcd first needs `etcdutl migrate --data-dir=DIR --format=etcd`"
)


@dataclass(frozen=True, slots=True)
class MemberRestart:
    """The restart of one member, which `entry` records in the journal."""

    rolling: RollingOperation
    entry: RestartEntry
    swap: BinarySwap

    @classmethod
    def resumed(
        cls, rolling: RollingOperation, entry: RestartEntry, *, local: bool
    ) -> MemberRestart:
        """Rebuild the restart of an interrupted run. Only with `local` can it start the member."""
        journal = rolling.journal
        assert journal.path is not None
        log = journal.path.with_name(f"member-{entry.id:x}.log")
        swap = resume_swap(entry.swap, (journal.cluster_id, entry.id), log, local=local)
        return cls(rolling, entry, swap.with_pod_watch())

    async def run(self, view: ClusterView) -> ClusterView:
        """Restart the member as a step, and return the verified status.

        Raises:
            OperationError: it did not come back, or the verification failed.
        """
        rolling, entry, failures = self.rolling, self.entry, []

        async def act() -> None:
            try:
                self.swap.apply()
                rolling.journal.save()  # the record now names the process that `apply` has started
                await self._wait_command()
                await self._wait_for(entry.new, self.swap.check)
            except (OperationError, OSError) as error:
                if obstacle := await self._rollback_obstacle():
                    await self._give_up(error, obstacle)
                self._report(f"{error}: rolling {entry.label} back")
                if await self._roll_back():
                    failures.append(error)

        rolling.journal.entries = [entry]
        after = await rolling.step(view, f"restart {entry.label}", act, entry.id)
        if failures:
            raise OperationError(f"{failures[0]}. It was rolled back. {self._where_to_look()}")
        return after

    async def resume(self, *, is_up: bool, is_wanted: bool) -> None:
        """Finish an interrupted restart if its target is still wanted, or else roll it back."""
        entry, failure = self.entry, ""
        if self.swap.roll_back is None:  # this run cannot start the member, so it only waits
            if entry.is_restarting:
                await self._wait_command()
                if not is_up:
                    self._report(
                        f"  waiting for {entry.label}. If needed, start it. {self._advice()}"
                    )
                await self.rolling.wait(f"{entry.label} did not come back")
            return
        if entry.is_restarting and (is_up or is_wanted):
            # If the member already runs the target, do not apply the swap again. Do not use its
            # `check` either: that watches the process which the earlier run started, and the member
            # may have been restarted since.
            runs_target = is_up and await self._runs(entry.new)
            if not runs_target:
                self.swap.apply()
                self.rolling.journal.save()
            try:
                await self._wait_for(entry.new, None if runs_target else self.swap.check)
            except OperationError as error:
                failure = str(error)
            else:
                return
            if is_up and await self._runs(entry.old):  # the restart had not begun
                return
            self._report(f"  {failure}")
        if obstacle := await self._rollback_obstacle():
            if await self._roll_forward(obstacle):
                return
            raise OperationError(
                f"the interrupted restart of {entry.label} is not rolled back, because {obstacle}."
                " See `kvorum doctor`, then run the same command again"
            )
        self._report(f"  restarting it with {entry.old}, as before that run")
        is_rolled_back = await self._roll_back()
        # Stop here. Otherwise this run would go on to start the Pod that has just failed, and cause
        # a second outage.
        if is_rolled_back and failure and is_wanted and self.swap.is_pod:
            raise OperationError(f"{failure}. It was rolled back. {self._where_to_look()}")

    async def _roll_back(self) -> bool:
        """Start the member as before. Return False if it has come back only with the target."""
        entry, swap, journal = self.entry, self.swap, self.rolling.journal
        assert swap.roll_back is not None
        entry.is_restarting = False
        journal.save()
        swap.roll_back()
        journal.save()
        wait_s = self.rolling.wait_s
        if swap.is_pod:
            # A short --wait makes the rollback begin sooner, but must not cut it short.
            wait_s = max(wait_s, KUBEADM_WAIT_S)
            self._report(f"  waiting up to {wait_s:g} s for the kubelet to run the old Pod again")
        try:
            await self._wait_for(entry.old, swap.check_exit, wait_s)
        except OperationError as error:
            if await self._roll_forward(f"{error}, so the cluster version may have risen", wait_s):
                return False
            raise OperationError(f"the rollback failed: {error}. {self._down_advice()}") from None
        return True

    async def _roll_forward(self, reason: str, wait_s: float = 0) -> bool:
        """Start the target again if the member is down and may need it. Return whether it was."""
        entry, swap, journal = self.entry, self.swap, self.rolling.journal
        needed = await self._cluster_version() or entry.new.version
        if swap.roll_forward is None or not entry.old.version < needed <= entry.new.version:
            return False
        if find_process(journal.cluster_id, entry.id):  # it may only be slow
            return False
        self._report(f"  {reason}: starting it with {entry.new} again")
        entry.is_restarting = True
        journal.save()
        swap.roll_forward()
        journal.save()
        try:
            await self._wait_for(entry.new, swap.check_exit, wait_s)
        except OperationError as error:
            raise OperationError(
                f"{error}. The member cannot be rolled back. {self._where_to_look()}. Remove the"
                " cause, and run the same command again"
            ) from None
        return True

    async def _cluster_version(self) -> Version | None:
        """Return the highest cluster version that a member reports; None if none does."""
        versions = []
        for endpoint in self.rolling.journal.endpoints:
            with suppress(ValueError, LookupError, TypeError, ConfigError):
                document = json.loads(await self.rolling.invocation.http_get(endpoint, "/version"))
                versions.append(parse_version(document["etcdcluster"]).cluster)
        return max(versions, default=None)

    async def _rollback_obstacle(self) -> str:
        """Return why a rollback is impossible or would do harm; empty if it is neither."""
        old = self.entry.old
        if self.swap.roll_back is None:
            return "kvorum cannot start the member's old binary itself"
        if (version := await self._cluster_version()) and version > old.version:
            return f"the cluster version is {version.short}, so {old} would not start"
        view = await self.status()
        member = view and view.member(self.entry.id)
        if view and member is None:
            return "it is no longer a member"
        if view and member in view.healthy and len(view.healthy) < len(view.voters):
            return "the cluster needs it while another member is unhealthy"
        return ""

    async def _give_up(self, error: Exception, obstacle: str) -> NoReturn:
        label, failure, state = self.entry.label, str(error), self._down_advice()
        if await self._runs(self.entry.new):
            state = "Run `kvorum doctor`, which names the remedy"
            if isinstance(error, WaitTimeoutError):
                failure = f"{label} is up, but the cluster is unhealthy: {error.reason}"
        raise OperationError(
            f"{failure}. {label} is not rolled back, because {obstacle}. {state}. Then run the"
            " same kvorum command again"
        ) from None

    def _down_advice(self) -> str:
        return f"{self.entry.label} may be down. {self._where_to_look()}. {self._advice()}"

    def _advice(self) -> str:
        if self.entry.new.implementation:  # only a migration names one
            return EITHER_BINARY
        return (
            "You can restart it with the old binary, unless every member has already run the new"
            " one"
        )

    def _where_to_look(self) -> str:
        if self.swap.is_pod:
            return "Check the member's server log, or the kubelet's log if the Pod has written none"
        return "Check the member's server log"

    def _report(self, text: str) -> None:
        self.rolling.invocation.report_progress(text)

    async def status(self) -> ClusterView | None:
        """Return the cluster's status; None if no endpoint responds."""
        try:
            return await fetch_cluster_status(self.rolling.invocation.client)
        except WireError:
            return None

    async def _runs(self, target: Target) -> bool:
        view = await self.status()
        member = view.member(self.entry.id) if view else None
        return member is not None and await target.is_run_by(self.rolling.invocation.client, member)

    async def _wait_command(self) -> None:
        async def look() -> str | None:
            return "its process still runs" if self.swap.is_running() else None

        await poll_until(look, self.rolling.wait_s, "--restart-command has not ended")

    async def _wait_for(self, target: Target, check: Check | None, wait_s: float = 0) -> None:
        """Wait until the cluster is healthy, and the member runs `target`.

        A healthy cluster without that member also ends the wait, for the verification to report.
        Meanwhile `check` may raise OperationError, or return what is being waited for. It runs
        beside the polls, each of which takes a timeout while the member is down.
        """
        failure, awaited = f"{self.entry.label} did not come back with {target}", ""

        async def look() -> ClusterView | str:
            if isinstance(view := await self.rolling.look(), str):
                return f"this command was waiting for {awaited}; {view}" if awaited else view
            member = view.member(self.entry.id)
            if member and not await target.is_run_by(self.rolling.invocation.client, member):
                return (
                    f"this command was waiting for {awaited}"
                    if awaited
                    else "it still runs another binary"
                )
            return await self.rolling.look()  # the first may still have shown the old process

        async def keep_checking() -> None:
            nonlocal awaited
            while True:
                try:
                    stage = await _in_thread(check) if check else None
                    if stage and stage != awaited:
                        awaited = stage
                        self._report(f"  waiting for {awaited}")
                except OperationError as error:
                    raise OperationError(f"{failure} ({error})") from None
                await asyncio.sleep(CHECK_INTERVAL_S)

        await race(poll_until(look, wait_s or self.rolling.wait_s, failure), keep_checking())


async def _in_thread[T](call: Callable[[], T]) -> T:
    """Make a blocking call, without holding up the renewals of the lease in `turn`, or Ctrl-C."""
    return await asyncio.wrap_future(start_call(call))
