"""Rollback of a prefix to an earlier revision.

The changes are planned first. One transaction then applies all of them, or none if any of the keys
was written meanwhile. It creates a new revision like any other, so it can be rolled back too.
Kubernetes objects are only planned here: each needs a revision of its own.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass

from kvorum.client import Client, compare_mod
from kvorum.errors import (
    CompactedError,
    ConfigError,
    PermissionDeniedError,
    WireError,
)
from kvorum.golang.quote import quote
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
from kvorum.ops.keys.kubernetes import is_object
from kvorum.ops.keys.kubernetes_roots import learn_roots_of
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.ops.keys.reader import (
    Difference,
    compare_reads,
    is_too_large,
    oldest_revision,
    read,
    read_versions,
)
from kvorum.ops.operation.errors import OperationError, RefusedError
from kvorum.ops.status.cluster_status import fetch_cluster_status
from kvorum.proto.kv_pb2 import KeyValue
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
    objects: tuple[Difference, ...] = ()
    """The changes of Kubernetes objects, which are not part of the transaction."""


async def plan_rollback(
    history: History,
    keys: Range,
    to_revision: int,
    *,
    from_revision: int = 0,
    without_lease: bool = False,
) -> Plan:
    """Plan the changes that return a range to the earlier revision `to_revision`.

    With `from_revision`, it undoes only the changes up to that one. With `without_lease`, it
    restores keys whose lease has expired, without a lease.

    Raises:
        RefusedError: the revision is not in the history, the plan is too large, or a key has
            changed again since `from_revision`.
        ConfigError: the revision is in the future.
    """
    client, leases = history.client, Leases(history.client, without_lease)
    changes: list[Difference] = []
    skipped, objects, size_bytes = [], [], 0
    async with explaining_revisions(history, keys, to_revision, from_revision):
        # Any write after `now` fails the plan, so the archive's files are read before that.
        for revision in filter(None, (to_revision, from_revision) if history.archive else ()):
            async with aclosing(history.read(keys, revision)) as kvs:
                await anext(kvs, None)
        now, count = await _revision_and_count(client, keys)
        async for found in find_changes(history, keys, to_revision, from_revision, now):
            kv = found.after or found.before
            assert kv is not None
            await learn_roots_of(client, kv)
            if is_object(kv):
                objects.append(found)
                continue
            change, skip = await leases.check(found)
            if skip:
                skipped.append(change)
                continue
            changes.append(change)
            size_bytes += len(change.key) + len(change.after.value if change.after else b"")
            if len(changes) > CHANGES_MAX:
                raise _too_large_error(f"more than {CHANGES_MAX} keys would change")
            if size_bytes > CHANGES_BYTES_MAX and len(changes) > 1:  # one fitted before
                raise _too_large_error(f"more than {CHANGES_BYTES_MAX} bytes would be written")
    return Plan(keys, now, count, tuple(changes), tuple(skipped), tuple(objects))


@asynccontextmanager
async def explaining_revisions(
    history: History, keys: Range, first: int, last: int
) -> AsyncIterator[None]:
    """Raise RefusedError if `first` is compacted, and ConfigError if one is in the future."""
    if not history.is_foreign and max(first, last) > (now := await history.newest(keys)):
        raise ConfigError(f"there is no revision {max(first, last)} yet; the current one is {now}")
    try:
        yield
    except CompactedError:
        what = f"revision {first}" if first else "these keys"
        raise await compacted_error(history.client, keys, what) from None


async def find_changes(
    history: History, keys: Range, to_revision: int, since: int, now: int, *, deletes: bool = True
) -> AsyncGenerator[Difference]:
    """Yield the changes to the revision `now` that undo those up to `since`, or if it is 0, all."""
    client = history.client
    newer = history.read(keys, since) if since else read(client, keys, now)
    async for change in compare_reads(newer, history.read(keys, to_revision)):
        if not (deletes or change.after):
            continue
        if not since:
            yield change
            continue
        current = next(iter((await client.kv.get(change.key, revision=now)).kvs), None)
        if _content(current) == _content(change.before):
            yield Difference(change.key, current, change.after)
        elif not await _is_undone(client, change, current, since):
            raise RefusedError(
                f"{quote(change.key)} has changed since revision {since}",
                f"if revision {since} deleted keys, "
                f"`kvorum keys undelete PREFIX --prefix --revision={since}` "
                "restores those that are still missing, and keeps newer values",
            )


def _content(kv: KeyValue | None) -> tuple[bytes, int] | None:
    return (kv.value, kv.lease) if kv else None


async def _is_undone(
    client: Client, change: Difference, current: KeyValue | None, since: int
) -> bool:
    """Return whether an earlier run has done it. A controller may have written the object since."""
    if current and change.after and is_object(current):
        async with aclosing(read_versions(client, change.key, current.mod_revision)) as versions:
            while (kv := await anext(versions, None)) and kv.mod_revision > since:
                if kv.value == change.after.value:
                    return True
    return _content(current) == _content(change.after)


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
    return {
        "created": sum(change.before is None for change in changes_made),
        "deleted": sum(change.after is None for change in changes_made),
        "changed": sum(
            change.before is not None and change.after is not None for change in changes_made
        ),
    }
