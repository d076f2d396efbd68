"""The one rolling operation, behind `defrag`, `member`, `upgrade run` and `migrate`.

    rolling = RollingOperation(invocation, open_journal("defrag", …), problems_of=…)
    await rolling.begin(view)                   # preflight: equal data, earlier journals
    view = await rolling.step(view, text, act)  # baseline, journal, act, wait, verify

A journal exists while a step is unverified, or a loss unacknowledged, and at no other time. So the
next run can trust one that it finds, and a finished command leaves nothing behind.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence, Set
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Final

from kvorum.errors import CompactedError, WireError
from kvorum.ops.checks import Checks
from kvorum.ops.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.ops.connection_errors import reason_of
from kvorum.ops.errors import OperationError, RefusedError
from kvorum.ops.invocation import Invocation
from kvorum.ops.journal import Journal, open_journal
from kvorum.ops.polling import WaitTimeoutError, poll_until
from kvorum.ops.verify.baseline import HASH_S_MAX, ClusterBaseline, check_continuity, take_baseline
from kvorum.ops.verify.comparison import ATTEMPTS, compare_members
from kvorum.ops.verify.verdict import SAME, Verdict

DATA: Final = "data"
DATA_LOSS: Final = "data-loss"
"""The checks' names for --skip-check. Skipping `data-loss` accepts a recorded loss."""
TRANSFER_S_MAX: Final = 10.0


@dataclass
class RollingOperation:
    """Takes steps on a running cluster, and verifies its data after each.

    Attributes:
        wait_s: the timeout for the cluster to be healthy after a step.
        problems_of: returns what keeps a cluster from being healthy enough for the next step.
        witnesses_of: returns the members whose data is verified.
        leaving: the members that the steps remove.
    """

    invocation: Invocation
    journal: Journal
    wait_s: float
    problems_of: Callable[[ClusterView], list[str]]
    witnesses_of: Callable[[ClusterView], Sequence[MemberView]] = lambda view: view.voters
    leaving: Set[int] = frozenset()
    _baseline: ClusterBaseline | None = field(default=None, init=False)
    _is_verifying: bool = field(default=True, init=False)

    async def begin(self, view: ClusterView, *, needs_keys: bool = False) -> None:
        """Check that the members agree, and verify the steps that earlier runs left unverified.

        Such a step is checked against the baseline in its journal. If the baseline's revision has
        been compacted since, its keys can no longer be compared, only counters such as the revision
        and the Raft index. That normally gives a note. With `needs_keys`, it is a refusal.

        Raises:
            RefusedError: the members differ or cannot be compared, or data was lost.
        """
        client, checks = self.invocation.client, self.invocation.checks
        verdict = (await compare_members(client, view, self.witnesses_of(view), HASH_S_MAX)).verdict
        if not verdict.is_same:
            instead = "`kvorum doctor` names the remedy"
            if not verdict.is_diverged:
                instead = (
                    "run it again, with the --user or certificate of a user with the root role"
                )
            checks.refuse(DATA, _describe(verdict), instead)
            self._is_verifying = False
        for journal in (self.journal, *self.journal.others):
            if journal.baseline is not None:
                await self._review(journal, view, needs_keys=needs_keys)
            if not self.invocation.dry_run:
                journal.delete()

    async def _review(self, journal: Journal, view: ClusterView, *, needs_keys: bool) -> None:
        verdict = Verdict.unknown("the members' data differs, or cannot be read")
        if self._is_verifying:
            verdict = await self._verify(view, journal.baseline)
        reason = ""
        if verdict.is_diverged and not journal.loss:
            journal.loss = f"after an interrupted run: {verdict.reason}"
            if not self.invocation.dry_run:
                journal.save()
        if journal.loss and not verdict.is_same:
            reason = f"data was lost {journal.loss}"
            if not verdict.is_diverged:
                reason += f". Whether it is back cannot be checked, because {verdict.reason}"
        elif needs_keys and not verdict.is_same:
            reason = f"the restart in an interrupted run cannot be verified: {verdict.reason}"
        if reason:
            self.invocation.checks.refuse(DATA_LOSS, f"{reason} ({journal.path})", journal.remedy)
        elif not verdict.is_same:
            self._report_unknown(verdict)

    async def step(
        self, view: ClusterView, text: str, act: Callable[[], Awaitable[object]]
    ) -> ClusterView:
        """Take a step, wait until the cluster is healthy, and return its verified status.

        Raises:
            OperationError: it is unhealthy or fails the verification. The journal then stays.
        """
        journal = self.journal
        if self._is_verifying and self._baseline is None:
            await self._verify(view, None)
        journal.record(view, self._baseline, self.invocation.client.endpoints)
        with self.interruptible(text):
            await act()
            view = await self.wait(f"after the step '{text}', the cluster has not recovered")
            try:
                verdict = await self._verify(view, self._baseline) if self._is_verifying else SAME
            except OperationError as error:
                raise OperationError(
                    f"after the step '{text}', {error}. See `kvorum doctor`, then run the same"
                    " command again"
                ) from None
        if verdict.is_diverged:
            journal.loss, journal.entries = f"in the step '{text}': {verdict.reason}", []
            journal.save()
            raise OperationError(
                f"data is lost: {verdict.reason}. That was found after the step '{text}'. To"
                f" recover, {journal.remedy}. To accept the loss, run the command again with"
                f" --skip-check={DATA_LOSS}"
            )
        if not verdict.is_same:
            self._report_unknown(verdict)
        journal.delete()
        return view

    async def _verify(self, view: ClusterView, before: ClusterBaseline | None) -> Verdict:
        """Take a new baseline, and return whether it continues `before`.

        Raises:
            OperationError: the members differ, or cannot be read.
        """
        client, members = self.invocation.client, self.witnesses_of(view)
        for _ in range(ATTEMPTS):
            comparison = await compare_members(client, view, members, HASH_S_MAX)
            if not (verdict := comparison.verdict).is_same:
                break
            try:
                now = await take_baseline(client, view, members, comparison)
                self._baseline = replace(now, member_ids=now.member_ids - self.leaving)
                if before is None:
                    return SAME
                return await check_continuity(client, view, members[0], before, now)
            except WireError as error:
                verdict = Verdict.unknown(reason_of(error))
                if not isinstance(error, CompactedError):
                    await asyncio.sleep(1)  # an election, perhaps
        raise OperationError(_describe(verdict))

    def _report_unknown(self, verdict: Verdict) -> None:
        self.invocation.report_progress(
            f"note: the earlier keys cannot be compared with today's, because {verdict.reason}"
        )

    async def look(self) -> ClusterView | str:
        """Return the cluster's status if it is healthy, and otherwise its problems."""
        try:
            view = await fetch_cluster_status(self.invocation.client)
        except WireError as error:  # the only endpoint may be a member that restarts
            return reason_of(error)
        return "; ".join(self.problems_of(view)) or view

    async def wait(self, failure: str) -> ClusterView:
        """Return the cluster's status once it is healthy. Raises OperationError at the timeout."""

        def report(problems: str) -> None:
            self.invocation.report_progress(f"waiting, because {problems}")

        try:
            return await poll_until(self.look, self.wait_s, failure, report)
        except WaitTimeoutError as error:
            advice = "See `kvorum doctor`, then run the same command again"
            raise OperationError(f"{error}. {advice}") from None

    async def move_leader(self, view: ClusterView, member: MemberView) -> bool:
        """Relieve a member of the leadership, so that no write waits for an election.

        Returns:
            False if that has failed.
        """
        client, report = self.invocation.client, self.invocation.report_progress
        others = [other for other in view.healthy if other.id != member.id]
        if member.id != view.leader_id or not others:
            return True
        target = max(others, key=lambda other: other.applied_index)

        async def look() -> str | None:
            leader_id = (await fetch_cluster_status(client)).leader_id
            return "no other leader is known" if leader_id in {0, member.id} else None

        try:
            await client.maintenance.move_leader(target.id, member.endpoint)
            await poll_until(look, TRANSFER_S_MAX, "it has not ended")
        except (WireError, WaitTimeoutError) as error:
            report(f"  the transfer of leadership from {member.label} failed: {error}")
            return False
        report(f"  transferred leadership from {member.label} to {target.label}")
        return True

    @contextmanager
    def interruptible(self, text: str) -> Iterator[None]:
        """Say what state Ctrl-C leaves."""
        try:
            yield
        except (KeyboardInterrupt, asyncio.CancelledError):
            down = "".join(f"{entry.label} may be down, and " for entry in self.journal.entries)
            self.invocation.report_progress(
                f"interrupted: {down}the step '{text}' is unfinished. What has begun goes on, but"
                " nothing verifies it or rolls it back until you run the same command again"
            )
            raise


async def find_loss(invocation: Invocation, view: ClusterView) -> RefusedError | None:
    """Return the refusal that a rolling operation would meet for a recorded loss."""
    journal = open_journal("review", view.id, view.client_urls)
    quiet = Invocation(invocation.client, None, Checks(lambda _: None, {DATA}), dry_run=True)
    review = RollingOperation(quiet, journal, 0, ClusterView.find_problems, lambda at: at.healthy)
    try:
        if journal.others:
            await review.begin(view)
    except RefusedError as refusal:
        return refusal
    return None


def _describe(verdict: Verdict) -> str:
    if verdict.is_diverged:
        return f"the members' data differs: {verdict.reason}"
    return f"the members' data could not be compared: {verdict.reason}"
