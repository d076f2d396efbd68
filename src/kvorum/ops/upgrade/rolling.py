"""A rolling restart into another version or implementation, one member at a time.

The binary may be replaced by `replace_binary`, a shell command or the operator. This module waits
until the member reports the target, and verifies the cluster against the baseline in the journal.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace

from kvorum.client import Client
from kvorum.errors import WireError
from kvorum.ops.baseline import (
    Baseline,
    DataLossError,
    VerificationError,
    record_baseline,
    verify_baseline,
)
from kvorum.ops.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.ops.connection_errors import reason_of
from kvorum.ops.errors import OperationError, ProgressCallback, RefusedError
from kvorum.ops.implementation import implementation_of
from kvorum.ops.members.execute import transfer_leadership
from kvorum.ops.upgrade.journal import Entry, Journal
from kvorum.ops.upgrade.pod_watch import KUBEADM_WAIT_S
from kvorum.ops.upgrade.preflight import minor_version
from kvorum.ops.upgrade.swaps import BinarySwap, resume_swap
from kvorum.ops.upgrade.target import Target, pending_members
from kvorum.proto.versions import Version

POLL_INTERVAL_S = 0.5

_OLD_BINARY_STARTS = (
    "its old binary still starts on its data as long as another member is not upgraded"
)
EXPORT_FIRST = (
    "Kvorum starts on its data directory as it is, and stock etcd after `etcdutl migrate"
    " --data-dir=DIR --format=etcd`"
)

PrepareRestart = Callable[[MemberView], Awaitable[BinarySwap]]


@dataclass(frozen=True, slots=True)
class RollingRestart:
    """Restarts the members of one cluster in turn.

    Attributes:
        wait_s: the timeout, per member, for the cluster to be healthy again.
        cluster_version_at: returns the cluster version that an endpoint reports, if it does.
    """

    client: Client
    journal: Journal
    report_progress: ProgressCallback
    wait_s: float
    cluster_version_at: Callable[[str], Awaitable[Version | None]]

    async def resume(self, is_wanted: Callable[[Target], bool], *, local: bool) -> None:
        """Finish the restart that an earlier run began, and roll back its members that are down.

        Args:
            is_wanted: whether this run has that target too.
            local: members of this machine may be restarted.
        """
        for entry in list(self.journal.entries.values()):
            view = await self._view()
            member = view and view.member(entry.id)
            is_up = bool(member and member.status)
            if (view and not member) or (is_up and not entry.is_restarting):
                continue
            self.journal.lock()
            log = self.journal.path.with_name(f"member-{entry.id:x}.log")
            swap = resume_swap(entry.swap, self._ids(entry), log, local=local).with_pod_watch()
            self.report_progress(
                f"{entry.label} {'is up' if is_up else 'is down'} after an interrupted run"
                f" (journal {self.journal.path})"
            )
            with self._interruptible(entry):
                await self._resume(entry, swap, is_up=is_up, is_wanted=is_wanted(entry.new))

    async def _resume(
        self, entry: Entry, swap: BinarySwap, *, is_up: bool, is_wanted: bool
    ) -> None:
        if swap.roll_back is None:
            if entry.is_restarting:
                await self._wait_finished(swap)
                if not is_up:
                    self.report_progress(f"  waiting for it. If needed, start it: {_advice(entry)}")
                await self._wait_healthy(f"{entry.label} did not come back")
            return
        if entry.is_restarting and (is_up or is_wanted):
            if not (is_up and await self._runs(entry, entry.new)):
                swap.apply()
            try:
                await self._wait_healthy(
                    f"  it does not run {entry.new}", entry, entry.new, swap.check
                )
            except OperationError as error:
                self.report_progress(str(error))
            else:
                return
            if await self._runs(entry, entry.old):  # the restart had not begun
                return
        if obstacle := await self._rollback_obstacle(entry):
            raise OperationError(f"{entry.label} is not rolled back: {obstacle}")
        self.report_progress(f"  restarting it with {entry.old}, as before that run")
        await self._roll_back(entry, swap, f"{entry.label} did not come back with {entry.old}")

    async def check_data(self, view: ClusterView) -> None:
        """Record the baseline, or verify that of an interrupted run. Raises RefusedError."""
        journal, baseline = self.journal, self.journal.baseline
        journal.endpoints = [*self.client.endpoints]
        journal.endpoints += (url for member in view.members for url in member.client_urls)
        if baseline is None or not journal.entries:
            journal.baseline = await record_baseline(self.client, view)
            journal.has_lost_data = False
            return
        is_unverified = any(entry.is_restarting for entry in journal.entries.values())
        if not is_unverified:
            baseline = baseline.with_members({member.id for member in view.members})
        try:
            # An only member has no other to agree with, and has had time to raise its counters.
            await self._advance(baseline, view, needs_hash=is_unverified and len(view.voters) == 1)
        except VerificationError as error:
            raise RefusedError(
                f"the cluster does not continue its state before an interrupted run: {error}",
                f"{self._remedy()}. If the change is intended, delete {journal.path}",
            ) from None
        for entry in journal.entries.values():
            entry.is_restarting = False

    async def run(self, target: Target, prepare: PrepareRestart) -> ClusterView:
        """Restart every pending member, after `check_data`; return the verified status.

        Raises:
            OperationError: a member did not come back, or the verification failed. The other
                members keep running.
        """
        view = await self._wait_healthy("the cluster is not healthy")
        await self._verify(view, "before the first restart")
        while pending := await pending_members(self.client, view, target):
            member = pending[0]
            if member.id == view.leader_id and len(view.healthy) > 1:
                await transfer_leadership(self.client, view, member, self.report_progress)
            old = Target(minor_version(member) or target.version)
            if target.implementation:
                old = Target(old.version, await implementation_of(self.client, member.endpoint))
            swap = (await prepare(member)).with_pod_watch()
            entry = self.journal.entries[member.id] = Entry(
                id=member.id,
                label=member.label,
                endpoint=member.endpoint,
                old=old,
                new=target,
                swap=swap.record,
            )
            self.journal.save()
            with self._interruptible(entry):
                view = await self._restart(entry, swap)
            await self._verify(view, f"after the restart of {member.label}")
            entry.is_restarting = False
            self.journal.save()
            self.report_progress(f"{member.label} runs {target}, and the cluster is healthy")
        self.journal.delete()
        return view

    async def _restart(self, entry: Entry, swap: BinarySwap) -> ClusterView:
        failure = f"{entry.label} did not come back with {entry.new}"
        try:
            swap.apply()
            self.journal.save()  # the record now names the process that `apply` has started
            await self._wait_finished(swap)
            return await self._wait_healthy(failure, entry, entry.new, swap.check)
        except (OperationError, OSError) as error:
            obstacle = swap.roll_back and await self._rollback_obstacle(entry)
            if swap.roll_back is None or obstacle:
                advice = f"it is not rolled back: {obstacle}" if obstacle else _advice(entry)
                if await self._runs(entry, entry.new):  # another member is to blame
                    state = f"{entry.label} is up. See `kvorum doctor`"
                else:
                    state = f"{entry.label} may be down. Check its server log; {advice}"
                raise OperationError(f"{error}. {state}. Then run the same command again") from None
            self.report_progress(f"{error}: rolling it back")
            await self._roll_back(entry, swap, f"{failure}, nor after the rollback")
            raise OperationError(f"{error}. It was rolled back. Check its server log") from None

    async def _roll_back(self, entry: Entry, swap: BinarySwap, failure: str) -> None:
        assert swap.roll_back is not None
        entry.is_restarting = False
        self.journal.save()
        swap.roll_back()
        self.journal.save()
        # A short --wait only hastens the rollback. To leave before the kubelet has acted would
        # omit the repair, without which stock etcd does not start.
        patient = replace(self, wait_s=max(self.wait_s, KUBEADM_WAIT_S)) if swap.is_pod else self
        if swap.is_pod:
            self.report_progress(
                f"  waiting up to {patient.wait_s:g} s for the kubelet to run the old Pod again"
            )
        view = await patient._wait_healthy(failure, entry, entry.old, swap.repair)
        await self._verify(view, f"after the rollback of {entry.label}")
        del self.journal.entries[entry.id]
        self.journal.save()

    async def _rollback_obstacle(self, entry: Entry) -> str:
        """Return why a rollback would do harm; empty if it would not."""
        for endpoint in dict.fromkeys(self.journal.endpoints):
            version = await self.cluster_version_at(endpoint)
            if version is not None and version > entry.old.version:
                return f"the cluster version is {version.short}, so {entry.old} would not start"
        view = await self._view()
        member = view and view.member(entry.id)
        if view and member is None:
            return "it is no longer a member"
        if view and member and member in view.healthy and view.find_problems():
            return "the cluster needs it while another member is unhealthy"
        return ""

    async def _verify(self, view: ClusterView, when: str) -> None:
        assert self.journal.baseline is not None
        try:
            await self._advance(self.journal.baseline, view)
        except VerificationError as error:
            raise VerificationError(
                f"the verification failed {when}: {error}. To recover, {self._remedy()}"
            ) from None

    async def _advance(
        self, baseline: Baseline, view: ClusterView, *, needs_hash: bool = False
    ) -> None:
        """Verify `baseline`, and replace it. Once data is lost, only an equal hash passes."""
        journal = self.journal

        def on_compacted(note: str) -> None:
            if journal.has_lost_data:
                raise VerificationError(f"an earlier check found lost data, and {note}")
            if needs_hash:
                raise VerificationError(note)
            self.report_progress(note)

        try:
            journal.baseline = await verify_baseline(
                self.client, baseline, view, on_compacted=on_compacted
            )
        except DataLossError:
            journal.has_lost_data = True
            journal.save()
            raise
        journal.has_lost_data = False

    def _remedy(self) -> str:
        remedy = "check the data directory and the flags of the restarted member"
        path = self.journal.backup.get("path")
        return f"{remedy}; {path} is a snapshot from before the run" if path else remedy

    def _ids(self, entry: Entry) -> tuple[int, int]:
        assert self.journal.baseline is not None
        return self.journal.baseline.cluster_id, entry.id

    @contextmanager
    def _interruptible(self, entry: Entry) -> Iterator[None]:
        try:
            yield
        except (KeyboardInterrupt, asyncio.CancelledError):
            self.report_progress(
                f"interrupted: {entry.label} may be down. A restart in progress continues, but"
                " nothing verifies it or rolls it back until you run the same command again"
            )
            raise

    async def _view(self) -> ClusterView | None:
        try:
            return await fetch_cluster_status(self.client)
        except WireError:
            return None

    async def _runs(self, entry: Entry, target: Target) -> bool:
        view = await self._view()
        member = view.member(entry.id) if view else None
        return member is not None and await target.is_run_by(self.client, member)

    async def _wait_finished(self, swap: BinarySwap) -> None:
        deadline = asyncio.get_running_loop().time() + self.wait_s
        while swap.is_running():
            if asyncio.get_running_loop().time() > deadline:
                raise OperationError(f"--restart-command still runs after {self.wait_s:g} s")
            await asyncio.sleep(POLL_INTERVAL_S / 10)

    async def _wait_healthy(
        self,
        failure: str,
        entry: Entry | None = None,
        target: Target | None = None,
        on_poll: Callable[[], str | None] | None = None,
    ) -> ClusterView:
        """Return the cluster once it is healthy, and the member of `entry` runs `target`.

        It also returns a healthy cluster without that member, for the verification to report.
        Meanwhile `on_poll` may raise OperationError, or return what is being waited for.
        """
        awaited = ""

        async def poll_until_error(on_poll: Callable[[], str | None]) -> OperationError:
            nonlocal awaited
            while True:
                try:
                    if (now := on_poll()) and now != awaited:
                        awaited = now
                        self.report_progress(f"  waiting for {now}")
                except OperationError as error:
                    return error
                await asyncio.sleep(POLL_INTERVAL_S)

        deadline = asyncio.get_running_loop().time() + self.wait_s
        poller: asyncio.Task[OperationError] | None = None
        look = asyncio.create_task(self._look(entry, target))
        try:
            while True:
                # The status of a member that is down takes a timeout; a failure must not wait.
                tasks = filter(None, (look, poller))
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                if poller and not look.done():
                    raise OperationError(f"{failure} ({poller.result()})")
                if isinstance(seen := look.result(), ClusterView):
                    return seen
                if asyncio.get_running_loop().time() > deadline:
                    reason = f"it was waiting for {awaited}; {seen}" if awaited else seen
                    raise OperationError(f"{failure} in {self.wait_s:g} s ({reason})")
                if on_poll and not poller:
                    poller = asyncio.create_task(poll_until_error(on_poll))
                look = asyncio.create_task(self._look(entry, target, after_s=POLL_INTERVAL_S))
        finally:
            for task in filter(None, (look, poller)):
                task.cancel()

    async def _look(
        self, entry: Entry | None, target: Target | None, after_s: float = 0
    ) -> ClusterView | str:
        """Return the cluster if it is as `_wait_healthy` wants it, and otherwise the reason."""
        await asyncio.sleep(after_s)
        try:
            view = await fetch_cluster_status(self.client)
        except WireError as error:  # the only endpoint may be the member that restarts
            return reason_of(error)
        if problems := view.find_problems():
            return "; ".join(problems)
        now = entry and view.member(entry.id)
        if now and target and not await target.is_run_by(self.client, now):
            return "it still runs another binary"
        return view


def _advice(entry: Entry) -> str:
    return EXPORT_FIRST if entry.new.implementation else _OLD_BINARY_STARTS
