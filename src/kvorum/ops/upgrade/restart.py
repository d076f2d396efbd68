"""One step of an upgrade or migration: the restart of a member, and its rollback.

The binary may be replaced by `replace_binary`, a shell command or the operator. This module waits
until the member reports the target, and otherwise starts it as before.

Once the cluster version has risen, the old version no longer starts. An only member raises it by
itself, and nobody can be asked about it while that member is down. It may also rise during a
rollback. So a member that stays down with the old version is started with the new one again.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, NoReturn, TypeVar

from kvorum.errors import ConfigError, WireError
from kvorum.ops.cluster_status import ClusterView, fetch_cluster_status
from kvorum.ops.errors import OperationError
from kvorum.ops.implementation import STOCK
from kvorum.ops.journal import RestartEntry
from kvorum.ops.polling import WaitTimeoutError, poll_until, race
from kvorum.ops.quota import USAGE_MAX, disarm_nospace, read_quota, sizes_of
from kvorum.ops.rolling import RollingOperation
from kvorum.ops.upgrade.export import ATTEMPTS_MAX, Export
from kvorum.ops.upgrade.pod_watch import BACK_OFF_S_MAX, KUBEADM_WAIT_S, ignore_attempts
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.ops.upgrade.swaps import BinarySwap, resume_swap
from kvorum.ops.upgrade.target import Target
from kvorum.proto.versions import Version, parse_version
from kvorum.threads import start_call

T = TypeVar("T")
Check = Callable[[], str | None]

CHECK_INTERVAL_S: Final = 0.5
QUOTA: Final = "quota"
EXPORT_FIRST: Final = (
    "Kvorum can start on this data directory. To start stock etcd, first run `etcdutl migrate"
    " --data-dir=DIR --format=etcd`"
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

    async def run(self, view: ClusterView, announce: Callable[[], Awaitable[None]]) -> ClusterView:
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
                await self._check_size(view, await self._wait_for(entry.new, self.swap.check))
            except (OperationError, OSError) as error:
                if obstacle := await self._rollback_obstacle():
                    await self._give_up(error, obstacle)
                self._report(f"{error}: rolling {entry.label} back")
                if await self._roll_back():
                    failures.append(error)

        rolling.journal.entries = [entry]
        after = await rolling.step(view, f"restart {entry.label}", act, entry.id, announce)
        if after.nospace_alarms and entry.new.implementation:  # a conversion may have caused it
            await disarm_nospace(rolling.invocation, after, after.members, USAGE_MAX)
            after = await self.status() or after
        if failures:
            raise OperationError(f"{failures[0]}. It was rolled back. {self._where_to_look()}")
        return after

    async def resume(self, *, is_up: bool, is_wanted: bool) -> None:
        """Finish an interrupted restart if its target is still wanted, or else roll it back."""
        entry, failure = self.entry, ""
        if self.swap.roll_back is None:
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

    async def _check_size(self, before: ClusterView, after: ClusterView) -> None:
        old, new = before.member(self.entry.id), after.member(self.entry.id)
        if not (self.entry.new.implementation and old and old.status and new and new.status):
            return
        invocation = self.rolling.invocation
        quota = await read_quota(invocation, new)
        sizes, earlier = sizes_of(new.status, quota), old.status.dbSizeQuota or quota
        if sizes.usage >= USAGE_MAX and sizes.usage > sizes_of(old.status, earlier).usage:
            reason = (
                f"after the conversion, the database of {new.label} takes {sizes.usage:.0%} of its"
                " quota"
            )
            if QUOTA not in invocation.checks.skipped:
                raise OperationError(f"{reason}; the member needs a larger --quota-backend-bytes")
            invocation.checks.report_skipped(QUOTA, reason)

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
            # The export runs during this wait, and stock etcd does not start without it. So wait
            # as long as the kubelet may take to act.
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
        if self.entry.new.implementation:
            return EXPORT_FIRST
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

    async def _wait_for(
        self, target: Target, check: Check | None, wait_s: float = 0
    ) -> ClusterView:
        """Return the cluster once it is healthy, and the member runs `target`.

        If stock etcd needs an export first, this makes it. That does not count toward the timeout.
        """
        swap, wait_s = self.swap, wait_s or self.rolling.wait_s
        export = swap.export if target.implementation == STOCK else None
        extra_s: float = export.duration_s_max() if export else 0
        for _ in range(ATTEMPTS_MAX):
            if view := await self._watch(target, check, export, wait_s + extra_s):
                return view
            assert export is not None
            assert swap.roll_back is not None
            self._report(
                f"  {self.entry.label} has stopped without an export to stock etcd's format;"
                f" exporting {export.directories.data_dir}"
            )
            await _in_thread(partial(export.run, target.version))
            if swap.is_pod:  # the kubelet starts it again, after a back-off
                ignore_attempts(swap.record["pod"])
                extra_s = BACK_OFF_S_MAX
            elif self.entry.is_restarting:
                (swap.roll_forward or swap.apply)()
            else:
                swap.roll_back()
            self.rolling.journal.save()
        raise OperationError(
            f"something keeps starting Kvorum on the data of {self.entry.label}, which undoes the"
            " export for stock etcd. Make the member's supervisor start stock etcd instead"
        )

    async def _watch(
        self, target: Target, check: Check | None, export: Export | None, wait_s: float
    ) -> ClusterView | None:
        """Return the healthy cluster in which the member runs `target`; None if `export` is due.

        It also returns a healthy cluster without that member, for the verification to report.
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

        async def needs_export() -> bool:
            return export is not None and await _in_thread(export.is_due)

        async def keep_checking() -> None:
            nonlocal awaited
            while not await needs_export():
                try:
                    stage = await _in_thread(check) if check else None
                    if stage and stage != awaited:
                        awaited = stage
                        self._report(f"  waiting for {awaited}")
                except OperationError as error:
                    if not await needs_export():  # which would explain the failure
                        raise OperationError(f"{failure} ({error})") from None
                await asyncio.sleep(CHECK_INTERVAL_S)

        return await race(poll_until(look, wait_s, failure), keep_checking())


async def _in_thread(call: Callable[[], T]) -> T:
    """Make a blocking call, without holding up the renewals of this run's turn, or Ctrl-C."""
    return await asyncio.wrap_future(start_call(call))
