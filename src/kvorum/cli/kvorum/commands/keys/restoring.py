"""Writes what `kvorum keys undelete` and `rollback` have planned."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Collection, Iterable, Sequence
from dataclasses import replace

from kvorum.cli.kvorum.commands.keys.batch_report import BatchReport
from kvorum.cli.kvorum.commands.keys.object_format import is_for_kubernetes
from kvorum.cli.kvorum.runner import Operation, skip_check_flag
from kvorum.cli.shared.cobra import Context, flag
from kvorum.cli.shared.pflag import BOOL
from kvorum.errors import PermissionDeniedError
from kvorum.ops.archive import CHECKSUM_CHECK
from kvorum.ops.deploy.pods import as_yaml
from kvorum.ops.keys.batches import OPS_MAX, Batch, Planned, Skip, Writer
from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.kubernetes_encryption import (
    ENCRYPTION_CHECK,
    is_encrypted,
    require_live_encryption,
)
from kvorum.ops.keys.kubernetes_order import PAUSE_S, find_losses, stages_of
from kvorum.ops.keys.kubernetes_restore import adjust_for_kubernetes, may_be_parent
from kvorum.ops.keys.kubernetes_services import (
    find_displaced,
    manifest_without_addresses,
    reserve_node_ports,
)
from kvorum.ops.keys.names import format_key
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.ops.keys.reader import Difference
from kvorum.ops.keys.rollback import Plan, apply_plan, detach_denied_leases, require_range_guards
from kvorum.ops.keys.sealed import SealedKeys
from kvorum.proto.kv_pb2 import KeyValue

Planner = Callable[[Iterable[KeyValue]], AsyncIterable[Planned]]

without_lease_flag = flag(
    "without-lease",
    BOOL,
    False,
    "also restore keys whose lease has expired or is not this user's; they get no lease",
)
restore_checks_flag = skip_check_flag(CHECKSUM_CHECK, ENCRYPTION_CHECK)


def selection_of(call: Context, keys: Range) -> Callable[[bytes], bool] | None:
    """Return what a restore of a range may need of a store, if that is more than the range."""
    if not is_for_kubernetes(call):
        return None
    return lambda key: is_in_range(key, keys) or may_be_parent(key)


async def as_planned(changes: Iterable[Difference]) -> AsyncGenerator[Planned]:
    for change in changes:
        yield change, None


class Restorer:
    """One restore of keys, with its report."""

    def __init__(self, operation: Operation, history: History) -> None:
        self._operation, self._history, self._client = operation, history, operation.client
        self._without_lease = operation.call.get_bool("without-lease")
        self.report = BatchReport(
            operation, "Kubernetes may delete these objects again; see --kubernetes"
        )
        self._written: set[bytes] = set()

    async def write(
        self, plan: Planner, wanted: Collection[KeyValue] | SealedKeys, *, overwrites: bool = False
    ) -> Sequence[Difference]:
        """Write what `plan` makes of the wanted keys. Return the changes if they are objects."""
        if not is_for_kubernetes(self._operation.call):
            await self._check_encryption(plan(filter(is_encrypted, wanted)))
            await self._write_batches(plan(wanted), overwrites)
            return ()
        if (first := next(iter(wanted), None)) is None:
            return ()
        revision = await History(self._client).newest((first.key, b""))
        changes = []
        async for change, skip in plan(wanted):
            if skip:
                self.report.add(Batch([change], skip=skip))
            else:
                changes.append(change)
        stages = await self._prepare_objects(changes, revision)
        if stages:
            await self._write_batches(as_planned(stages[0]), overwrites)
        return await self._finish_objects(stages, overwrites)

    async def write_atomically(self, plan: Plan, *, guard_range: bool) -> None:
        """Write a plan in one transaction, except for objects whose owners must come first."""
        for change in plan.skipped:
            self.report.add(Batch([change], skip=Skip.EXPIRED))
        if plan.changes and (guard_range or len(plan.changes) > OPS_MAX):
            instead = (
                f"pass --from-revision, or a longer prefix: up to {OPS_MAX} keys are supported"
            )
            await require_range_guards(self._client, instead)
        if not is_for_kubernetes(self._operation.call):
            await self._check_encryption(as_planned(plan.changes))
            await self._apply(plan, guard_range)
            return
        stages = await self._prepare_objects(plan.changes, plan.revision)
        # Only the first transaction guards the range, so all but the creations go there.
        later = [change for stage in stages[1:] for change in stage]
        others = [change for change in later if change.before is not None]
        if stages:
            stages = [stages[0] + others, *([c for c in s if c.before is None] for s in stages[1:])]
            await self._apply(replace(plan, changes=tuple(stages[0])), guard_range)
        await self._finish_objects(stages, overwrites=False)

    async def _check_encryption(self, planned: AsyncIterable[Planned]) -> None:
        await require_live_encryption(self._client, planned, self._operation.checks)

    async def _apply(self, plan: Plan, guard_range: bool) -> None:
        revision = 0
        if plan.changes and not self._operation.dry_run:
            try:
                revision = await apply_plan(self._client, plan, guard_range=guard_range)
            except PermissionDeniedError:
                changes = await detach_denied_leases(
                    self._client, plan.changes, without_lease=self._without_lease
                )
                plan = replace(plan, changes=changes)
                revision = await apply_plan(self._client, plan, guard_range=guard_range)
        if plan.changes:
            self.report.add(Batch(plan.changes, revision))
            self._written.update(change.key for change in plan.changes)

    async def _write_batches(self, planned: AsyncIterable[Planned], overwrites: bool) -> None:
        writer = Writer(self._client, self._operation.dry_run, self._without_lease)
        is_objects = is_for_kubernetes(self._operation.call)
        try:
            async for batch in writer.write(planned, at_once=True):
                is_newer = batch.skip is Skip.CONFLICT and not overwrites
                self.report.add(replace(batch, skip=Skip.NEWER) if is_newer else batch)
                if is_objects and not batch.skip:
                    self._written.update(change.key for change in batch.changes)
        except BaseException:
            if self.report.revision:
                rest = (
                    "some keys"
                    if is_objects
                    else f"the keys after {format_key(self.report.last_key)}"
                )
                self._operation.report_progress(
                    f"{rest} may still be missing: run the same command again"
                )
            raise

    async def _prepare_objects(
        self, changes: Sequence[Difference], revision: int
    ) -> list[list[Difference]]:
        """Return the stages of the adjusted changes."""
        displaced = await find_displaced(self._client, changes)
        left_out = {change.key for change in displaced}
        kept = (change for change in changes if change.key not in left_out)
        adjusted, notes = await adjust_for_kubernetes(self._history, kept, revision)
        await self._check_encryption(as_planned(adjusted))
        for change in displaced:
            assert change.after is not None
            self.report.add(Batch([change], skip=Skip.ADDRESS))
            manifest = as_yaml(manifest_without_addresses(change.after))
            self.report.note(
                f"to create it with new ones, pass this to `kubectl apply`:\n{manifest}"
            )
        for note in notes:
            self.report.note(note)
        return stages_of(adjusted)

    async def _finish_objects(
        self, stages: Sequence[Sequence[Difference]], overwrites: bool
    ) -> Sequence[Difference]:
        """Write the stages after the first, and read all of them back."""
        changes, dry_run = [change for stage in stages for change in stage], self._operation.dry_run
        if not dry_run:
            await reserve_node_ports(self._client, changes)
        for stage in filter(None, stages[1:]):
            await asyncio.sleep(0 if dry_run else PAUSE_S)
            await self._write_batches(as_planned(stage), overwrites)
        if self._written and not dry_run:
            await asyncio.sleep(PAUSE_S)
            for loss in await find_losses(self._client, changes, self._written):
                self.report.add_loss(loss)
        return changes
