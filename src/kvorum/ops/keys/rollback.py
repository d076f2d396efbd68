"""Rollback of a prefix to an earlier revision.

The changes are planned first. One transaction then applies all of them, or none if any of the keys
was written meanwhile. It creates a new revision like any other, so it can be rolled back too.
"""

from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import dataclass

from kvorum.client import Client, compare_mod
from kvorum.errors import (
    CompactedError,
    ConfigError,
    FutureRevisionError,
    PermissionDeniedError,
    WireError,
)
from kvorum.golang.quote import quote
from kvorum.ops.cluster_status import fetch_cluster_status
from kvorum.ops.errors import OperationError, RefusedError
from kvorum.ops.keys.batches import (
    CHANGES_BYTES_MAX,
    CHANGES_MAX,
    NESTED_OPS_MAX,
    OPS_MAX,
    Leases,
    guard_of,
    is_denied,
    operation_of,
    without_its_lease,
)
from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.ops.keys.reader import Difference, compare_reads, is_too_large, oldest_revision, read
from kvorum.proto.rpc_pb2 import Compare, RequestOp, TxnRequest
from kvorum.proto.versions import Version

USE_STORE = "to read the backups, pass --store with a backup store or a snapshot file"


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
    skipped: tuple[Difference, ...] = ()
    """Keys that are skipped because their lease has expired; restored, they would never expire."""


async def plan_rollback(
    history: History,
    keys: Range,
    to_revision: int,
    *,
    from_revision: int = 0,
    without_lease: bool = False,
) -> Plan:
    """Plan the changes that return a range to an earlier revision.

    Args:
        history: the cluster's.
        keys: the range.
        to_revision: the revision to roll back to.
        from_revision: undo only the changes up to this revision; 0: all.
        without_lease: restore keys whose lease has expired, without a lease.

    Raises:
        RefusedError: the revision is not in the history, the plan is too large, or a key has
            changed again since `from_revision`.
        ConfigError: the revision is in the future.
    """
    client, leases = history.client, Leases(history.client, without_lease)
    changes: list[Difference] = []
    skipped, size_bytes = [], 0
    try:
        # Any write after `now` fails the plan, so the archive's files are read before that.
        for revision in filter(None, (to_revision, from_revision) if history.archive else ()):
            async with aclosing(history.read(keys, revision)) as kvs:
                await anext(kvs, None)
        now, count = await _revision_and_count(client, keys)
        newer = history.read(keys, from_revision) if from_revision else read(client, keys, now)
        async for found in compare_reads(newer, history.read(keys, to_revision)):
            rebased = await _as_of(client, found, now, from_revision) if from_revision else found
            change, skip = await leases.check(rebased)
            if skip:
                skipped.append(change)
                continue
            changes.append(change)
            size_bytes += len(change.key) + len(change.after.value if change.after else b"")
            if len(changes) > CHANGES_MAX:
                raise _too_large_error(f"more than {CHANGES_MAX} keys would change")
            if size_bytes > CHANGES_BYTES_MAX and len(changes) > 1:  # one fitted before
                raise _too_large_error(f"more than {CHANGES_BYTES_MAX} bytes would be written")
    except CompactedError:
        raise await compacted_error(client, keys, f"revision {to_revision}") from None
    except FutureRevisionError:
        future, now = max(to_revision, from_revision), await history.newest(keys)
        raise ConfigError(f"there is no revision {future} yet; the current one is {now}") from None
    return Plan(keys, now, count, tuple(changes), tuple(skipped))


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


async def detach_denied_leases(
    client: Client, changes: Sequence[Difference], *, without_lease: bool
) -> tuple[Difference, ...]:
    """Return changes that were denied, without the leases that caused it.

    A put with a lease needs the right to write all keys of that lease.

    Raises:
        PermissionDeniedError: no lease is the cause.
        RefusedError: one is, and `without_lease` is false.
    """
    by_lease = {one.after.lease: one for one in changes if one.after and one.after.lease}
    denied = {
        lease
        for lease, change in by_lease.items()
        if await is_denied(client, change)
        and not await is_denied(client, without_its_lease(change))
    }
    if not denied:
        raise PermissionDeniedError
    if not without_lease:
        key = quote(by_lease[min(denied)].key)
        reason = f"the lease of {key} has keys that this user may not write"
        raise RefusedError(reason, "pass --without-lease")
    return tuple(
        without_its_lease(one) if one.after and one.after.lease in denied else one
        for one in changes
    )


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


def _conflict_error() -> RefusedError:
    return RefusedError("these keys were modified concurrently", "run it again")


async def _revision_and_count(client: Client, keys: Range) -> tuple[int, int]:
    response = await client.kv.get(*keys, count_only=True)
    return response.header.revision, response.count


def _too_large_error(reason: str) -> RefusedError:
    return RefusedError(
        f"it does not fit into one transaction: {reason}",
        "use several longer prefixes in turn. An undelete and --no-delete write any number of keys",
    )


async def compacted_error(client: Client, keys: Range, what: str) -> RefusedError:
    oldest = await oldest_revision(client, keys)
    reason = f"no history of {what}: the oldest uncompacted revision is {oldest}"
    return RefusedError(reason, USE_STORE)


def count_changes(changes_made: Sequence[Difference]) -> dict[str, int]:
    """Return how many keys are created, deleted and changed."""
    return {
        "created": sum(change.before is None for change in changes_made),
        "deleted": sum(change.after is None for change in changes_made),
        "changed": sum(
            change.before is not None and change.after is not None for change in changes_made
        ),
    }
