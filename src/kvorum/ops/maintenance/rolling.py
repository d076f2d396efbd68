"""The one rolling operation, behind `defrag`, `member`, `upgrade run` and `migrate`.

    rolling = RollingOperation(invocation, open_journal("defrag", …), problems_of=…)
    await rolling.begin(view)                   # preflight: equal data, earlier journals
    view = await rolling.step(view, text, act)  # baseline, health, journal, act, wait, verify

The voters agree before a step, on a state that is its *baseline* (`verify.baseline`). Those that it
does not touch are its *witnesses*: if all agree afterwards, and no counter has gone back, nothing
is lost. Only without a witness are the keys read.

A journal exists while a step is unverified, or a loss unacknowledged, and at no other time. So the
next run can trust one that it finds, and a finished command leaves nothing behind.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence, Set
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from kvorum.errors import WireError
from kvorum.ops.maintenance.journal import Journal, open_journal
from kvorum.ops.operation.checks import Checks
from kvorum.ops.operation.errors import NotCheckedError, OperationError, RefusedError
from kvorum.ops.operation.polling import WaitTimeoutError, poll_until, race
from kvorum.ops.status.cluster_status import ClusterView, MemberView, fetch_cluster_status
from kvorum.ops.status.connection_errors import reason_of
from kvorum.ops.status.invocation import Invocation
from kvorum.ops.status.member_reads import read_revision
from kvorum.ops.verify.baseline import (
    HASH_S_MAX,
    UNEXPLAINED,
    ClusterBaseline,
    compare_keys,
    find_new_cluster,
    find_regressions,
    is_recovered,
    take_baseline,
    with_keys,
)
from kvorum.ops.verify.comparison import ATTEMPTS, Comparison, compare_members
from kvorum.ops.verify.verdict import SAME, Verdict

DATA: Final = "data"
DATA_LOSS: Final = "data-loss"
"""The checks' names for --skip-check. Skipping `data-loss` accepts a recorded loss."""
TRANSFER_S_MAX: Final = 10.0
REMOVAL_POLL_S: Final = 1.0
_IN_STEP: Final = "in the step"


@dataclass
class RollingOperation:
    """Takes steps on a running cluster, and verifies its data after each.

    Attributes:
        wait_s: the timeout for the cluster to be healthy after a step.
        problems_of: returns what keeps a cluster from being healthy enough for the next step.
        voters_of: returns the voters whose data is verified.
        leaving: the members that the steps remove.
    """

    invocation: Invocation
    journal: Journal
    wait_s: float
    problems_of: Callable[[ClusterView], list[str]]
    voters_of: Callable[[ClusterView], Sequence[MemberView]] = lambda view: view.voters
    leaving: Set[int] = frozenset()
    outliers: set[int] = field(default_factory=set, init=False)
    """The minority whose data differs, if the steps remove it. It is not compared again."""
    _baseline: ClusterBaseline | None = field(default=None, init=False)
    _compared: Sequence[MemberView] = field(default=(), init=False)
    """The members that have agreed on the last baseline."""
    _is_verifying: bool = field(default=True, init=False)
    """False once --skip-check=data has passed over a failed check: no later step is verified."""

    async def begin(self, view: ClusterView, *, needs_keys: bool = False) -> None:
        """Check that the members agree, and verify the steps that earlier runs left unverified.

        Such a step is checked against the baseline in its journal. If the baseline's revision has
        been compacted since, its keys can no longer be compared, only the revisions. That normally
        gives a note. With `needs_keys`, it is a refusal.

        Raises:
            RefusedError: the members differ, the user may not compare them, or data was lost.
            NotCheckedError: they could not be compared.
        """
        comparison = await self._compare(view)
        while removable := self._find_removable(view, comparison):
            self.invocation.report_progress(f"note: {_describe(comparison.verdict)}")
            self.outliers |= removable
            comparison = await self._compare(view)
        if comparison.verdict.is_diverged or comparison.is_denied:
            instead = "run `kvorum doctor`, which names the remedy"
            if comparison.is_denied:
                instead = (
                    "run the command again, with the --user or certificate of a user with the root"
                    " role"
                )
            self.invocation.checks.refuse(DATA, _describe(comparison.verdict), instead)
            self._is_verifying = False
        else:
            with self._checking("before any change"):
                await self._take_baseline(view, comparison)
        for journal in (self.journal, *self.journal.others):
            if journal.baseline is not None:
                await self._review(journal, view, needs_keys=needs_keys)
            if not self.invocation.dry_run:
                journal.delete()

    def _find_removable(self, view: ClusterView, comparison: Comparison) -> Set[int]:
        """Return the minority that fails a comparison, if the steps cannot make matters worse."""
        if not self.leaving or comparison.verdict.is_same or comparison.is_denied:
            return frozenset()
        if comparison.verdict.is_diverged:
            odd = self.outliers.union(comparison.outliers)
            is_safe = odd <= self.leaving or self.leaving <= odd
        else:  # a member may be leaving because its data is unreadable
            odd = self.outliers | {one.id for one in self.voters_of(view) if one.id in self.leaving}
            is_safe = True
        is_minority = 2 * len(odd) < len(self.voters_of(view))
        return odd - self.outliers if is_safe and is_minority else frozenset()

    async def _review(self, journal: Journal, view: ClusterView, *, needs_keys: bool) -> None:
        """Compare the cluster with the baseline in an earlier run's journal, and refuse a loss."""
        before, now = journal.baseline, self._baseline
        assert before is not None
        verdict = Verdict.unknown("the members' data differs, or cannot be read")
        if now is not None:
            if is_recovered(before, now) and not journal.loss:  # by `kvorum recover-quorum`
                return  # the recovery has verified the survivor, and accepted what that lacked
            losses = find_regressions(before, now, journal.seen_revision)
            # A step that has split the cluster is not undone by the keys of one part.
            is_split = len(now.member_ids) == 1 and now.member_ids < before.member_ids
            if is_split and journal.loss.startswith(_IN_STEP):
                losses += find_new_cluster(before, now)
            with self._checking("before any change"):
                verdict = await self._compare_keys(view, before, now)
            verdict = _with_losses(verdict, losses)
            if verdict.is_diverged and not journal.loss:
                self._record_loss(journal, f"after an interrupted run: {verdict.reason}", now)
        reason = ""
        if journal.loss and not verdict.is_same:
            reason = f"data was lost {journal.loss}"
            if not verdict.is_diverged:
                reason += f". Whether the data is back cannot be checked, because {verdict.reason}"
        elif needs_keys and not verdict.is_same:
            reason = f"the restart in an interrupted run cannot be verified: {verdict.reason}"
        if reason:
            self.invocation.checks.refuse(
                DATA_LOSS,
                f"{reason} (recorded in the journal {journal.path}, {journal.age} old)",
                f"check the cluster's data, and copy what it lacks from {journal.snapshot}",
                "If you have already restored the cluster, or accept the loss",
            )
        elif verdict is UNEXPLAINED:
            with self._checking("after an interrupted run"):
                raise NotCheckedError(
                    "this command cannot verify that the keys are intact. Their hash differs from"
                    " the one in the interrupted run's journal, and no compaction explains the"
                    " difference"
                )
        elif not verdict.is_same:
            self._report_unknown(verdict)

    async def step(
        self,
        view: ClusterView,
        text: str,
        act: Callable[[], Awaitable[object]],
        touched: int = 0,
    ) -> ClusterView:
        """Take a step, wait until the cluster is healthy, and return its verified status.

        `touched` is the ID of the member whose data the step rewrites or removes, if there is one.

        Raises:
            OperationError: it is unhealthy or fails the verification. The journal then stays.
        """
        journal, client = self.journal, self.invocation.client
        before, later, witnesses = None, None, set[int]()
        if self._is_verifying:
            with self._checking(f"before the step '{text}'"):
                before = self._baseline or await self._take_baseline(view)
                witnesses = {member.id for member in self._compared} - {touched}
                if not witnesses:
                    before = await _retry(partial(with_keys, client, self._compared[0], before))
                    later = await self._take_later_baseline(view, before)
        view = await self.wait(f"before the step '{text}', the cluster has not become healthy")
        journal.record(view, before, client.endpoints)
        verdict = SAME
        with self.interruptible(text):
            await act()
            view = await self.wait(f"after the step '{text}', the cluster has not recovered")
            if before is not None:
                with self._checking(f"after the step '{text}'"):
                    verdict = await self._verify(view, before, later, witnesses)
        if verdict.is_diverged:
            assert self._baseline is not None
            journal.entries = []
            self._record_loss(journal, f"{_IN_STEP} '{text}': {verdict.reason}", self._baseline)
            raise OperationError(
                f"data is lost: {verdict.reason}. That was found after the step '{text}'. To"
                " recover, start the members on their earlier data directories, or restore"
                f" {journal.snapshot}. To accept the loss, run the command again with"
                f" --skip-check={DATA_LOSS}"
            )
        if not verdict.is_same:
            self._report_unknown(verdict)
        journal.delete()
        return view

    async def finish(self, view: ClusterView) -> None:
        """Compare the voters again if the last verification has left one out."""
        self.outliers.clear()
        left_out = {one.id for one in self.voters_of(view)} - {one.id for one in self._compared}
        if left_out and self._is_verifying:
            with self._checking("after the last step"):
                await self._take_baseline(view)

    async def _take_later_baseline(
        self, view: ClusterView, before: ClusterBaseline
    ) -> ClusterBaseline | None:
        """Return a baseline whose hash can be computed again, if that of `before` no longer can.

        The first write after a compaction has that effect; see `read_hash`.
        """
        if before.compact_revision < before.revision:
            return None
        read = partial(read_revision, self.invocation.client, self._compared[0].endpoint)
        return await self._take_baseline(view) if await _retry(read) > before.revision else None

    async def _verify(
        self,
        view: ClusterView,
        before: ClusterBaseline,
        later: ClusterBaseline | None,
        witnesses: Set[int],
    ) -> Verdict:
        """Return whether a new baseline continues `before`. For the keys, `later` will do too."""
        is_alone = len(self._compared) == 1
        now = await self._take_baseline(view)
        losses = find_regressions(before, now, self.journal.seen_revision)
        losses += find_new_cluster(before, now)
        if any(member.id in witnesses for member in self._compared):
            # An only member is its own witness, so its hash must not have changed either.
            if is_alone and not losses and await self._has_other_hash(view, before, now):
                raise NotCheckedError(
                    "this command cannot verify that the keys from before the step are intact:"
                    f" {UNEXPLAINED.reason}"
                )
            return _with_losses(SAME, losses)
        if witnesses and not losses:
            raise NotCheckedError(
                "the data cannot be verified, because no member that the step has left untouched"
                " is healthy"
            )
        if now.revision == before.revision:
            self._baseline = replace(now, keys=before.keys)  # the next step need not read them
        if later and not losses and (await self._compare_keys(view, later, now)).is_same:
            return SAME
        return _with_losses(await self._compare_keys(view, before, now), losses)

    async def _has_other_hash(
        self, view: ClusterView, before: ClusterBaseline, now: ClusterBaseline
    ) -> bool:
        """Return whether the hash of `before` has changed, with no compaction to explain that."""
        if now.compact_revision > before.compact_revision:
            return False
        return await self._compare_keys(view, replace(before, keys=None), now) is UNEXPLAINED

    def _members(self, view: ClusterView) -> list[MemberView]:
        return [member for member in self.voters_of(view) if member.id not in self.outliers]

    async def _compare(self, view: ClusterView) -> Comparison:
        members = self._members(view)
        comparing = compare_members(self.invocation.client, view, members, HASH_S_MAX)
        leaving = [member for member in members if member.id in self.leaving]
        return await (race(comparing, self._wait_removed(leaving)) if leaving else comparing)

    async def _wait_removed(self, members: Sequence[MemberView]) -> Comparison:
        """Return a failed comparison once another run has removed one of the members.

        A removed member exits, and a read would wait for it until its timeout, which is minutes.
        This does not use `look`, whose `seen_revision` would overtake that of the comparison.
        """
        while True:
            await asyncio.sleep(REMOVAL_POLL_S)
            with suppress(WireError):
                listed = await self.invocation.client.cluster.member_list()
                ids = {member.ID for member in listed.members}
                if ids and (removed := [one.label for one in members if one.id not in ids]):
                    return Comparison(verdict=Verdict.unknown(f"{removed[0]} has been removed"))

    async def _compare_keys(
        self, view: ClusterView, before: ClusterBaseline, now: ClusterBaseline
    ) -> Verdict:
        client, member = self.invocation.client, self._compared[0]
        return await _retry(partial(compare_keys, client, view, member, before, now))

    async def _take_baseline(
        self, view: ClusterView, comparison: Comparison | None = None
    ) -> ClusterBaseline:
        """Return the state on which the members agree.

        Raises:
            NotCheckedError: they cannot be read.
            OperationError: they differ.
        """
        client, members = self.invocation.client, self._members(view)
        try:
            comparison = comparison or await self._compare(view)
            _require_same(comparison.verdict)
            now = await _retry(partial(take_baseline, client, view, members, comparison))
        except NotCheckedError:
            if later := await self._find_removal(members):
                return await self._take_baseline(later)
            raise
        self._compared = members
        self._baseline = replace(now, member_ids=now.member_ids - self.leaving)
        return self._baseline

    async def _find_removal(self, members: Sequence[MemberView]) -> ClusterView | None:
        """Return the cluster's status if another run of the command has removed one of them."""
        leaving = [member.id for member in members if member.id in self.leaving]
        if leaving and isinstance(view := await self.look(), ClusterView):
            return None if all(map(view.member, leaving)) else view
        return None

    @contextmanager
    def _checking(self, when: str) -> Iterator[None]:
        """Complete the errors of a check. One that cannot be made may be skipped."""
        advice = "See `kvorum doctor`, then run the same command again"
        try:
            yield
        except NotCheckedError as error:
            if DATA not in self.invocation.checks.skipped:
                raise NotCheckedError(
                    f"{when}, {error}. {advice}. To go on regardless, add --skip-check={DATA}"
                ) from None
            self.invocation.checks.report_skipped(DATA, str(error))
            self._is_verifying = False
        except OperationError as error:
            raise OperationError(f"{when}, {error}. {advice}") from None

    def _record_loss(self, journal: Journal, loss: str, now: ClusterBaseline) -> None:
        journal.loss, before = loss, journal.baseline
        if before and before.revision <= now.revision < journal.seen_revision:
            # The lost writes came after the baseline, so that cannot show that they are back.
            journal.baseline = replace(before, hash=None, keys=None)
        if not self.invocation.dry_run:
            journal.save()

    def _report_unknown(self, verdict: Verdict) -> None:
        self.invocation.report_progress(
            "note: the keys from before the step cannot be compared with the current ones,"
            f" because {verdict.reason}"
        )

    async def look(self) -> ClusterView | str:
        """Return the cluster's status if it is healthy, and otherwise its problems."""
        try:
            view = await fetch_cluster_status(self.invocation.client)
        except WireError as error:  # the only endpoint may be a member that restarts
            return reason_of(error)
        for member in (view.member(compared.id) for compared in self._compared):
            if member and member.status:  # writes go on while a step waits
                revision = member.status.header.revision
                self.journal.seen_revision = max(self.journal.seen_revision, revision)
        return "; ".join(self.problems_of(view)) or view

    async def wait(self, failure: str) -> ClusterView:
        """Return the cluster's status once it is healthy. Raises OperationError at the timeout."""
        self._baseline = None  # after a pause, another run may have changed a member

        def report(problems: str) -> None:
            self.invocation.report_progress(f"waiting, because {problems}")

        try:
            return await poll_until(self.look, self.wait_s, failure, report)
        except WaitTimeoutError as error:
            advice = "See `kvorum doctor`, then run the same command again"
            raise OperationError(f"{error}. {advice}") from None

    async def move_leader(self, view: ClusterView, member: MemberView) -> bool:
        """Move the leadership off a member, to spare writes an election. False: that failed."""
        client, report = self.invocation.client, self.invocation.report_progress
        others = [other for other in view.healthy if other.id not in {member.id, *self.outliers}]
        if member.id != view.leader_id or not others:
            return True
        target = max(others, key=lambda other: other.applied_index)

        async def look() -> str | None:
            leader_id = (await fetch_cluster_status(client)).leader_id
            return "no other leader is known" if leader_id in {0, member.id} else None

        try:
            await client.maintenance.move_leader(target.id, member.endpoint)
            await poll_until(look, TRANSFER_S_MAX, "the leadership has not moved")
        except (WireError, WaitTimeoutError) as error:
            report(f"  the transfer of leadership from {member.label} failed: {error}")
            return False
        report(f"  transferred leadership from {member.label} to {target.label}")
        return True

    @contextmanager
    def interruptible(self, text: str) -> Iterator[None]:
        """Say what state Ctrl-C leaves, and keep the last seen revision for the next run."""
        try:
            yield
        except KeyboardInterrupt, asyncio.CancelledError:
            down = "".join(f"{entry.label} may be down, and " for entry in self.journal.entries)
            self.invocation.report_progress(
                f"interrupted: {down}the step '{text}' is unfinished. What has begun goes on, but"
                " nothing verifies it or rolls it back until you run the same command again"
            )
            raise
        finally:
            with suppress(OSError):  # it must not hide the step's own error
                self.journal.save()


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


async def _retry[T](read: Callable[[], Awaitable[T]]) -> T:
    """Repeat a read that an election may disturb. Raises NotCheckedError."""
    reason = ""
    for attempt in range(ATTEMPTS):
        await asyncio.sleep(min(attempt, 1))
        try:
            return await read()
        except WireError as error:
            reason = reason_of(error)
    raise NotCheckedError(_describe(Verdict.unknown(reason)))


def _require_same(verdict: Verdict) -> None:
    if not verdict.is_same:
        raise (OperationError if verdict.is_diverged else NotCheckedError)(_describe(verdict))


def _with_losses(keys: Verdict, losses: Sequence[str]) -> Verdict:
    """Return the verdict on the keys, turned into a divergence if there are other `losses`."""
    reasons = [*losses[:1], *([keys.reason] if keys.is_diverged else [])]
    return Verdict.diverged("; ".join(reasons)) if reasons else keys


def _describe(verdict: Verdict) -> str:
    if verdict.is_diverged:
        return f"the members' data differs: {verdict.reason}"
    return f"the members' data could not be compared: {verdict.reason}"
