"""Rollback of a prefix to an earlier revision, and undelete of keys.

The changes are planned first. One transaction then applies all of them, or none if any of the keys
was written meanwhile. It creates a new revision like any other, so it can be rolled back too.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from kvorum.client import Client, compare_mod, op_delete, op_put
from kvorum.errors import (
    CompactedError,
    ConfigError,
    FutureRevisionError,
    RequestTooLargeError,
    TooManyOpsError,
    WireError,
)
from kvorum.golang.quote import quote
from kvorum.ops.cluster_status import fetch_cluster_status
from kvorum.ops.errors import OperationError, RefusedError
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.ops.keys.reader import FIRST_REVISION, Difference, changes, differences, oldest_revision
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.rpc_pb2 import Compare, RequestOp, TxnRequest
from kvorum.proto.versions import Version

OPS_MAX = 128
"""The default of --max-txn-ops."""
NESTED_OPS_MAX = OPS_MAX // 2
"""A transaction may nest this many transactions with this many operations each."""
CHANGES_MAX = NESTED_OPS_MAX**2
CHANGES_BYTES_MAX = 1_400_000
"""The limit for all keys and values together: a request may have 1.5 MiB."""
DELETED_MAX = 100_000
"""The most deleted keys that an undelete considers."""

SEE_HISTORY = "`kvorum keys history KEY` shows a key's versions"
_NARROWER = (
    "use several longer prefixes in turn, or restore a backup. To undo one deletion of any size, "
    "undelete it with --revision and --in-batches"
)


@dataclass(frozen=True, slots=True)
class Plan:
    """The changes that restore a range of keys."""

    keys: Range
    revision: int
    """The revision that was read; no key may be newer when the plan is applied."""
    count: int
    """The number of keys in the range at that revision."""
    changes: tuple[Difference, ...]
    """From the current values to the restored ones."""
    skipped: tuple[KeyValue, ...]
    """Keys that are skipped because their lease has expired; restored, they would never expire."""
    notes: tuple[str, ...] = ()
    compact_revision: int | None = None
    """For an undelete: keys that were deleted up to this revision are lost. 0 if there is none."""


async def plan_rollback(
    client: Client,
    keys: Range,
    to_revision: int,
    *,
    from_revision: int = 0,
    without_lease: bool = False,
) -> Plan:
    """Plan the changes that return a range to an earlier revision.

    Args:
        client: a client of the cluster.
        keys: the range.
        to_revision: the revision to roll back to.
        from_revision: undo only the changes up to this revision; 0: all.
        without_lease: restore keys whose lease has expired, without a lease.

    Raises:
        RefusedError: the revision is compacted, the plan is too large, or a key has changed again
            since `from_revision`.
        ConfigError: the revision is in the future.
    """
    now, count = await _revision_and_count(client, keys)
    builder = _PlanBuilder(client, without_lease)
    try:
        async for change in differences(client, keys, from_revision or now, to_revision):
            await builder.add(
                await _as_of(client, change, now, from_revision) if from_revision else change
            )
    except CompactedError:
        raise await compacted_error(client, keys, f"revision {to_revision}") from None
    except FutureRevisionError:
        future = max(to_revision, from_revision)
        raise ConfigError(f"there is no revision {future} yet; the current one is {now}") from None
    return builder.plan(keys, now, count)


async def _as_of(client: Client, change: Difference, now: int, since: int) -> Difference:
    """Rebase a change on the key's current state, which must be unchanged since `since`."""
    current = (await client.kv.get(change.key, revision=now)).kvs
    expected = [] if change.before is None else [(change.before.value, change.before.lease)]
    if [(kv.value, kv.lease) for kv in current] != expected:
        raise RefusedError(
            f"{quote(change.key)} has changed since revision {since}",
            f"if revision {since} deleted keys, "
            f"`kvorum keys undelete PREFIX --prefix --revision={since}` "
            "restores those that are still missing, and keeps newer values",
        )
    return Difference(change.key, current[0] if current else None, change.after)


async def plan_undelete(client: Client, keys: Range, *, without_lease: bool = False) -> Plan:
    """Plan the restore of the deleted keys of a range, with their last values.

    Raises:
        RefusedError: a single key has no uncompacted history or an expired lease, or the plan is
            too large.
    """
    now, count = await _revision_and_count(client, keys)
    deleted: dict[bytes, int] = {}
    oldest = await oldest_revision(client, keys)
    async for event in changes(client, keys, oldest, now):
        if event.type == Event.DELETE:
            deleted[event.kv.key] = event.kv.mod_revision
        else:
            deleted.pop(event.kv.key, None)
        if len(deleted) > DELETED_MAX:
            raise RefusedError(f"more than {DELETED_MAX} keys were deleted", _NARROWER)
    builder = _PlanBuilder(client, without_lease)
    for key, revision in sorted(deleted.items()):
        previous = (await client.kv.get(key, revision=revision - 1)).kvs
        if previous:  # not if one transaction created and deleted it
            await builder.add(Difference(key, None, previous[0]))
    _, end = keys
    if not deleted and not end and not count:
        raise await compacted_error(client, keys, "this key")
    plan = builder.plan(keys, now, count)
    if plan.skipped and not end:
        raise _expired_error(plan.skipped[0])
    return replace(plan, compact_revision=oldest if oldest > FIRST_REVISION else 0)


async def plan_undelete_revision(
    client: Client, keys: Range, revision: int, *, without_lease: bool = False
) -> Plan:
    """Plan the restore of the keys that `revision` deleted and that are still missing.

    Raises:
        RefusedError: the revision is compacted, none of its keys can be restored, or the plan is
            too large.
        ConfigError: the revision is in the future.
    """
    now, count = await _revision_and_count(client, keys)
    if revision > now:
        raise ConfigError(f"there is no revision {revision} yet; the current one is {now}")
    builder, deleted, newer = _PlanBuilder(client, without_lease), 0, []
    try:
        async for change in differences(client, keys, revision, revision - 1):
            if change.before is not None or change.after is None:
                continue
            deleted += 1
            current = (await client.kv.get(change.key, revision=now)).kvs
            if not current:
                await builder.add(change)
            elif current[0].value != change.after.value:
                newer.append(f"{quote(change.key)} was written again, and keeps its newer value")
    except CompactedError:
        raise await compacted_error(client, keys, f"revision {revision - 1}") from None
    plan = builder.plan(keys, now, count)
    if not deleted:
        raise RefusedError(f"revision {revision} deleted no such key", SEE_HISTORY)
    if not plan.changes and plan.skipped:
        raise _expired_error(plan.skipped[0])
    if not plan.changes and newer:
        raise RefusedError(f"no key is missing: {newer[0]}", SEE_HISTORY)
    return replace(plan, notes=tuple(newer))


async def require_range_guards(client: Client, instead: str) -> None:
    """Refuse etcd 3.2, which ignores the end of a compared range and has no nested transactions."""
    view = await fetch_cluster_status(client)
    view.require_version("a transaction that guards a prefix", Version(3, 3), instead)


async def apply_plan(client: Client, plan: Plan, *, guard_range: bool = True) -> int:
    """Apply a plan atomically, and return the new revision.

    Without `guard_range`, writes to other keys of the range do not conflict, as long as the changed
    keys are few enough to be guarded one by one.

    Raises:
        RefusedError: the keys were written concurrently, or the transaction is too large.
        OperationError: the plan was applied, but other keys were deleted concurrently.
    """
    if not guard_range and len(plan.changes) <= OPS_MAX:
        return await _commit(client, list(map(guard_of, plan.changes)), plan.changes)
    first, end = plan.keys
    guards = [compare_mod(first, "<", plan.revision + 1, end)]
    guards += [
        guard_of(change) for change in plan.changes if not is_in_range(change.key, plan.keys)
    ]
    # A range comparison sees only keys that exist, and a transaction cannot compare a count. So the
    # keys are counted before it, and again at its revision.
    if (await _revision_and_count(client, plan.keys))[1] != plan.count:
        raise _conflict_error()
    revision = await _commit(client, guards, plan.changes)
    counts = count_changes(
        [change for change in plan.changes if is_in_range(change.key, plan.keys)]
    )
    count = (await client.kv.get(*plan.keys, revision=revision, count_only=True)).count
    if count != plan.count + counts["created"] - counts["deleted"]:
        raise OperationError(
            f"revision {revision} has the changes, but other keys of the range were deleted just "
            "before it. Run the command again"
        )
    return revision


async def _commit(client: Client, guards: list[Compare], changed: Sequence[Difference]) -> int:
    operations = [operation_of(change) for change in changed]
    if len(operations) > OPS_MAX:
        operations = [
            RequestOp(request_txn=TxnRequest(success=operations[at : at + NESTED_OPS_MAX]))
            for at in range(0, len(operations), NESTED_OPS_MAX)
        ]
    try:
        response = await client.kv.txn().when(*guards).then(*operations).commit()
    except WireError as error:
        if not is_too_large(error):
            raise
        raise _too_large_error(error.message) from None
    if not response.succeeded:
        raise _conflict_error()
    return response.header.revision


def is_too_large(error: WireError) -> bool:
    """Return whether etcd, or gRPC before it, has rejected a request for its size."""
    is_etcds = isinstance(error, (TooManyOpsError, RequestTooLargeError))
    return is_etcds or "message larger than max" in error.message


def guard_of(change: Difference) -> Compare:
    """Return the comparison that holds as long as nobody has written the key."""
    return compare_mod(change.key, "=", 0 if change.before is None else change.before.mod_revision)


def _conflict_error() -> RefusedError:
    return RefusedError("these keys were modified concurrently", "run it again")


class _PlanBuilder:
    """Accumulates the changes of a plan and enforces its limits."""

    def __init__(self, client: Client, without_lease: bool) -> None:
        self._client, self._without_lease = client, without_lease
        self._changes: list[Difference] = []
        self._left_out: list[KeyValue] = []
        self._size_bytes = 0
        self._live_leases: dict[int, bool] = {0: True}
        """Lease ID → whether the lease still exists."""

    async def add(self, change: Difference) -> None:
        new = change.after
        if new is not None and not await self._lease_exists(new.lease):
            if not self._without_lease:
                self._left_out.append(new)
                return
            new = KeyValue(key=new.key, value=new.value)
        self._changes.append(Difference(change.key, change.before, new))
        self._size_bytes += len(change.key) + (len(new.value) if new is not None else 0)
        if len(self._changes) > CHANGES_MAX:
            raise _too_large_error(f"more than {CHANGES_MAX} keys would change")
        if self._size_bytes > CHANGES_BYTES_MAX and len(self._changes) > 1:  # one fitted before
            raise _too_large_error(f"more than {CHANGES_BYTES_MAX} bytes would be written")

    def plan(self, keys: Range, revision: int, count: int) -> Plan:
        return Plan(keys, revision, count, tuple(self._changes), tuple(self._left_out))

    async def _lease_exists(self, lease: int) -> bool:
        if lease not in self._live_leases:
            self._live_leases[lease] = (await self._client.leases.time_to_live(lease)).TTL > 0
        return self._live_leases[lease]


def operation_of(change: Difference) -> RequestOp:
    """Return the put or delete that makes a change."""
    if change.after is None:
        return op_delete(change.key)
    return op_put(change.key, change.after.value, lease=change.after.lease)


async def _revision_and_count(client: Client, keys: Range) -> tuple[int, int]:
    response = await client.kv.get(*keys, count_only=True)
    return response.header.revision, response.count


def _expired_error(kv: KeyValue) -> RefusedError:
    return RefusedError(f"the lease of {quote(kv.key)} has expired", "pass --without-lease")


def _too_large_error(reason: str) -> RefusedError:
    return RefusedError(f"it does not fit into one transaction: {reason}", _NARROWER)


async def compacted_error(client: Client, keys: Range, what: str) -> RefusedError:
    oldest = await oldest_revision(client, keys)
    return RefusedError(
        f"no history of {what}: the oldest uncompacted revision is {oldest}",
        "restore a backup into a separate cluster, and see `kvorum keys rollback --help`",
    )


def count_changes(changes_made: Sequence[Difference]) -> dict[str, int]:
    """Return how many keys are created, deleted and changed."""
    return {
        "created": sum(change.before is None for change in changes_made),
        "deleted": sum(change.after is None for change in changes_made),
        "changed": sum(
            change.before is not None and change.after is not None for change in changes_made
        ),
    }
