"""Writes what `kvorum keys undelete` and `rollback` have planned.

An object is a key of Kubernetes, and a root is an API server's prefix. A `Planned` is a change,
with the reason to skip it or None. `SealedKeys` keeps key-value pairs in a temporary file.
"""

import asyncio
import shlex
from collections.abc import AsyncIterable, Callable, Iterable, Sequence
from dataclasses import replace

from kvorum.cli.kvorum.commands.keys.batch_report import BatchReport
from kvorum.cli.kvorum.commands.keys.key_format import same_command
from kvorum.cli.kvorum.runner import Operation, skip_check_flag
from kvorum.cli.shared.cobra import flag
from kvorum.cli.shared.pflag import BOOL
from kvorum.errors import PermissionDeniedError
from kvorum.ops.deploy.pods import as_yaml
from kvorum.ops.keys.batches import OPS_MAX, Batch, Planned, Skip, Writer
from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.kubernetes import is_object, is_same_object, known_roots, split_key
from kvorum.ops.keys.kubernetes_causes import is_followed
from kvorum.ops.keys.kubernetes_encryption import ENCRYPTION_CHECK, require_witnesses
from kvorum.ops.keys.kubernetes_order import PAUSE_S, find_losses, has_owners, stages_of
from kvorum.ops.keys.kubernetes_restore import OBJECTS_CHECK, adjust_for_kubernetes
from kvorum.ops.keys.kubernetes_roots import learn_roots, learn_roots_of
from kvorum.ops.keys.kubernetes_services import (
    find_displaced,
    manifest_without_addresses,
    reserve_node_ports,
)
from kvorum.ops.keys.names import format_key
from kvorum.ops.keys.reader import Difference
from kvorum.ops.keys.rollback import Plan, apply_plan, detach_denied_leases, require_range_guards
from kvorum.ops.keys.sealed import SealedKeys
from kvorum.ops.keys.undelete import Selection
from kvorum.ops.operation.checks import CHECKSUM_CHECK
from kvorum.ops.operation.errors import RefusedError
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.ranges import prefix_range

RESTART = (
    "restart the controller manager now, or its garbage collector takes the restored owners for"
    " deleted:\n  kubectl -n kube-system patch lease kube-controller-manager"
    """ -p '{"spec":{"holderIdentity":"restart"}}'"""
)

without_lease_flag = flag(
    "without-lease",
    BOOL,
    False,
    "also restore keys whose lease has expired or is not this user's; they get no lease",
)
restore_checks_flag = skip_check_flag(CHECKSUM_CHECK, ENCRYPTION_CHECK, OBJECTS_CHECK)


async def needed_keys(operation: Operation, selection: Selection) -> Callable[[bytes], bool]:
    """Return which keys to read from a store. Under an API server's prefix, most may be needed."""
    await operation.require_one_cluster()
    await learn_roots(operation.client, [selection.key + b"/"])
    root = next(filter((selection.key + b"/").startswith, known_roots.get()), None)
    return selection.has if root is None else lambda key: is_followed(selection, root, key)


class Restorer:
    """One restore of keys, with its report. `prepare` checks the objects before any write."""

    def __init__(self, operation: Operation, history: History, *, overwrites: bool) -> None:
        self._operation, self._history, self._client = operation, history, operation.client
        self._overwrites, self._without_lease = overwrites, operation.call.get_bool("without-lease")
        self._writer = Writer(self._client, operation.dry_run, self._without_lease)
        self.adjusts = OBJECTS_CHECK not in operation.checks.skipped
        """Whether objects are adjusted and checked for Kubernetes, or written as they were."""
        self.report, self.needs_restart = BatchReport(operation), False
        self.changes: Sequence[Difference] = ()
        """The changes of Kubernetes objects, which `prepare` leaves for `write_objects`."""

    async def find_objects(self, found: SealedKeys) -> dict[bytes, KeyValue]:
        for kv in found:
            await learn_roots_of(self._client, kv)
        return {kv.key: kv for kv in found if is_object(kv)}

    async def named(self, prefix: bytes, keys: Iterable[bytes]) -> set[bytes]:
        """Return the object keys that a prefix names in whole parts: `web` is not `web-api`."""
        others = set(keys)
        stem = prefix.removesuffix(b"/") + b"/" if prefix else b""
        own = {key for key in others if key == prefix or key.startswith(stem)}
        if others := others - own:
            text = f"the prefix ends inside the name of {format_key(min(others))}"
            # Refuse a prefix that names nothing whole, neither among `keys` nor in the cluster.
            ranges = (prefix, b""), prefix_range(stem)
            if not (own or any([(await self._client.kv.get(*r, limit=1)).kvs for r in ranges])):
                raise RefusedError(text, "name an object, or end the prefix with a slash")
            self.report.note(f"{text}, so such objects stay as they are")
        return own

    async def prepare(self, planned: AsyncIterable[Planned], point: int) -> None:
        """Adjust and check the changes of objects, whose values the revision `point` had."""
        changes, skips = [], []
        async for change, skip in planned:
            before, after = change.before, change.after
            if self.adjusts and before and after and not is_same_object(before, after):
                skips.append(Batch([change], skip=Skip.OTHER))
            elif skip:
                skips.append(Batch([change], skip=skip))
            else:
                changes.append(change)
        notes: list[str] = []
        if changes and self.adjusts:
            now = await History(self._client).newest((changes[0].key, b""))
            displaced = {one.key: one for one in await find_displaced(self._client, changes)}
            kept = (change for change in changes if change.key not in displaced)
            changes, notes = await adjust_for_kubernetes(self._history, kept, now)
            for change in displaced.values():
                assert change.after is not None
                skips.append(Batch([change], skip=Skip.ADDRESS))
                manifest = as_yaml(manifest_without_addresses(change.after))
                text = f"to create {format_key(change.key)} with new addresses, pass this to"
                notes.append(f"{text} `kubectl apply`:\n{manifest}")
        values = (change.after for change in changes if change.after)
        # Refuse values that the API server may be unable to decrypt.
        await require_witnesses(self._history, values, point, self._operation.checks)
        self.changes, self.needs_restart = changes, has_owners(changes)
        for batch in skips:
            self.report.add(batch)
        for note in notes:
            self.report.note(note)

    def refuse_deletions(self, changes: Iterable[Difference]) -> None:
        """Only the API server may delete an object: it waits for the finalizers."""
        names: dict[bytes, list[bytes]] = {}
        for one in changes if self.adjusts else ():
            if one.before and not (one.after and is_same_object(one.before, one.after)):
                resource, namespace, name = split_key(one.key)
                names.setdefault(namespace, []).append(resource + b"/" + name)
        lines = [
            shlex.join(map(format_key, [*[b"--namespace=" + namespace] * bool(namespace), *own]))
            for namespace, own in names.items()
        ]
        if lines:
            raise RefusedError(
                "a rollback deletes no object, and some were created after that point",
                "delete them, and run the command again:\n"
                + "".join(f"  kubectl delete {line}\n" for line in lines)
                + f"or keep them:\n  {same_command(self._operation, 'rollback', '--no-delete')}",
            )

    async def write_atomically(self, plan: Plan, *, guard_range: bool) -> None:
        """Write the keys of a plan that are no Kubernetes objects, in one transaction."""
        for change in plan.skipped:
            self.report.add(Batch([change], skip=Skip.EXPIRED))
        if not plan.changes:
            return
        if guard_range or len(plan.changes) > OPS_MAX:
            instead = (
                f"pass --from-revision, or a longer prefix: up to {OPS_MAX} keys are supported"
            )
            await require_range_guards(self._client, instead)
        revision = 0
        if not self._operation.dry_run:
            try:
                revision = await apply_plan(self._client, plan, guard_range=guard_range)
            except PermissionDeniedError:  # a put with a lease needs the right to all of its keys
                changes = await detach_denied_leases(
                    self._client, plan.changes, without_lease=self._without_lease
                )
                plan = replace(plan, changes=changes)
                revision = await apply_plan(self._client, plan, guard_range=guard_range)
        self.report.add(Batch(plan.changes, revision))

    async def write_keys(self, planned: AsyncIterable[Planned]) -> None:
        """Write plain keys in one transaction, or in batches if they do not fit."""
        try:
            async for batch in self._writer.write(planned, at_once=True):
                self._add(batch, has_undo=True)
        except BaseException:
            self._report_rest(f"the keys after {format_key(self.report.last_key)}")
            raise

    async def write_objects(self) -> None:
        """Write the prepared objects in stages, and read them back."""
        pause_s, written = 0 if self._operation.dry_run else PAUSE_S, dict[bytes, int]()
        try:
            if not self._operation.dry_run:
                await reserve_node_ports(self._client, self.changes)
            for stage in stages_of(self.changes):
                async for batch in self._writer.apply_each(stage):
                    self._add(batch, has_undo=False)
                    written |= {one.key: batch.revision for one in batch.changes if batch.revision}
                await asyncio.sleep(pause_s)
        except BaseException:
            self._report_rest("some objects")
            raise
        # A rollback deletes no object, so it cannot undo a run that has created one.
        if written and all(change.before and change.after for change in self.changes):
            self.report.add_undo(self.changes, min(written.values()), max(written.values()))
        if written and self.adjusts:
            for loss in await find_losses(self._client, self.changes, written):
                self.report.add_loss(loss)

    def finish(self, done: str, expected: Sequence[Skip], *, only_puts: bool = False) -> None:
        """Report, and fail for a skip that is not `expected`. `done` is a verb: `restored`."""
        if self.needs_restart:
            self.report.note(RESTART)
        self.report.finish(only_puts=only_puts)
        self.report.require_all(done, (*expected, Skip.OTHER))

    def _add(self, batch: Batch, *, has_undo: bool) -> None:
        """Report a batch. If only missing keys are created, a conflict just means a newer value."""
        is_newer = batch.skip is Skip.CONFLICT and not self._overwrites
        self.report.add(replace(batch, skip=Skip.NEWER) if is_newer else batch, has_undo=has_undo)

    def _report_rest(self, rest: str) -> None:
        if self.report.revision:
            text = f"{rest} may still be missing: run the same command again"
            self._operation.report_progress(text)
