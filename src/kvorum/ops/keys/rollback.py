"""Brings back what keys were: all of a prefix, or those that were deleted.

It is looked first what has to change. Then one transaction does all of it, or nothing if any of the
keys was written meanwhile. That is a new revision like any other, and can be taken back too.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from kvorum.client import Client, compare_mod, op_delete, op_put
from kvorum.errors import (
    CompactedError,
    ConfigError,
    FutureRevisionError,
    RequestTooLargeError,
    TooManyOpsError,
)
from kvorum.golang.quote import quote
from kvorum.ops.errors import OperationError, RefusedError
from kvorum.ops.keys.reader import (
    Difference,
    Range,
    changes,
    differences,
    is_in,
    oldest_revision,
)
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.rpc_pb2 import Compare, RequestOp, TxnRequest

OPS_MAX = 128
"""Of a transaction, as members have it if --max-txn-ops does not say otherwise."""
NESTED_OPS_MAX = OPS_MAX // 2
"""A transaction of so many transactions may have so many operations in each."""
CHANGES_MAX = NESTED_OPS_MAX**2
CHANGES_BYTES_MAX = 1_400_000
"""Of all values together: a request may have 1.5 MiB."""
DELETED_MAX = 100_000
"""So many deleted keys are looked at."""

_NARROWER = "Take a longer prefix, one after the other, or restore a backup."


@dataclass(frozen=True, slots=True)
class Plan:
    """What brings the keys back."""

    keys: Range
    revision: int
    """What the keys were looked at; nothing of them may be newer when they are changed."""
    count: int
    """How many keys the range had then."""
    changes: tuple[Difference, ...]
    """From what they are to what they will be."""
    left_out: tuple[KeyValue, ...]
    """They had a lease that has ended, and would stay for ever now."""
    notes: tuple[str, ...] = ()


async def plan_rollback(
    client: Client,
    keys: Range,
    to_revision: int,
    *,
    from_revision: int = 0,
    without_lease: bool = False,
) -> Plan:
    """What makes a range what it was at a revision.

    Args:
        client: of the cluster.
        keys: which ones.
        to_revision: when they were well.
        from_revision: undo only the changes up to this revision; 0: all.
        without_lease: bring back keys whose lease has ended, without one.

    Raises:
        RefusedError: there is no such revision (any more), it is too much, or a key to undo
            has changed again since `from_revision`.
    """
    now, count = await _revision_and_count(client, keys)
    wanted = _Wanted(client, without_lease)
    try:
        async for one in differences(client, keys, from_revision or now, to_revision):
            await wanted.add(
                await _as_of(client, one, now, from_revision) if from_revision else one
            )
    except CompactedError:
        raise await _compacted(client, keys, f"revision {to_revision}") from None
    except FutureRevisionError:
        future = max(to_revision, from_revision)
        raise ConfigError(f"there is no revision {future} yet; the newest is {now}") from None
    return wanted.plan(keys, now, count)


async def _as_of(client: Client, change: Difference, now: int, since: int) -> Difference:
    """Start a change from the key as it is now, which must be as it was at `since`."""
    current = (await client.kv.get(change.key, revision=now)).kvs
    expected = [] if change.before is None else [(change.before.value, change.before.lease)]
    if [(one.value, one.lease) for one in current] != expected:
        raise RefusedError(
            f"{quote(change.key)} has changed since revision {since}",
            "Omit --from-revision to roll back all later changes too.",
        )
    return Difference(change.key, current[0] if current else None, change.after)


async def plan_undelete(client: Client, keys: Range, *, without_lease: bool = False) -> Plan:
    """What brings back the keys of a range that were deleted, as they were last.

    Raises:
        RefusedError: nothing is known of the one key (any more), or it is too much.
    """
    now, count = await _revision_and_count(client, keys)
    deleted: dict[bytes, int] = {}
    async for event in changes(client, keys, await oldest_revision(client, keys), now):
        if event.type == Event.DELETE:
            deleted[event.kv.key] = event.kv.mod_revision
        else:
            deleted.pop(event.kv.key, None)
        if len(deleted) > DELETED_MAX:
            raise RefusedError(f"more than {DELETED_MAX} keys were deleted", _NARROWER)
    wanted = _Wanted(client, without_lease)
    for key, revision in sorted(deleted.items()):
        found = (await client.kv.get(key, revision=revision - 1)).kvs
        if found:  # not if one transaction made and deleted it
            await wanted.add(Difference(key, None, found[0]))
    _, end = keys
    if not deleted and not end and not count:
        raise await _compacted(client, keys, "this key")
    return wanted.plan(keys, now, count)


async def carry_out(client: Client, plan: Plan, *, guard_range: bool = True) -> int:
    """Change the keys, all or none; the revision that this made.

    Without `guard_range`, writes to other keys of the range do no harm, if the keys to change are
    few enough to be guarded one by one.

    Raises:
        RefusedError: somebody else has written to them, or the members do not take so much at once.
        OperationError: the keys were changed, but others were deleted in the same moment.
    """
    if not guard_range and len(plan.changes) <= OPS_MAX:
        return await _commit(client, list(map(_unchanged, plan.changes)), plan.changes)
    first, end = plan.keys
    guards = [compare_mod(first, "<", plan.revision + 1, end)]
    guards += [_unchanged(one) for one in plan.changes if not is_in(one.key, plan.keys)]
    # A range comparison sees only keys that exist, and a transaction cannot compare a count. So the
    # keys are counted before it, and again at its revision.
    if (await _revision_and_count(client, plan.keys))[1] != plan.count:
        raise _written_meanwhile()
    revision = await _commit(client, guards, plan.changes)
    counts = counts_of([one for one in plan.changes if is_in(one.key, plan.keys)])
    count = (await client.kv.get(*plan.keys, revision=revision, count_only=True)).count
    if count != plan.count + counts["created"] - counts["deleted"]:
        raise OperationError(
            f"revision {revision} has the changes, but somebody deleted other keys of the range "
            "just before it. Run the command again"
        )
    return revision


async def _commit(client: Client, guards: list[Compare], changed: Sequence[Difference]) -> int:
    operations = [_operation(one) for one in changed]
    if len(operations) > OPS_MAX:
        operations = [
            RequestOp(request_txn=TxnRequest(success=operations[at : at + NESTED_OPS_MAX]))
            for at in range(0, len(operations), NESTED_OPS_MAX)
        ]
    try:
        answer = await client.kv.txn().when(*guards).then(*operations).commit()
    except (TooManyOpsError, RequestTooLargeError) as error:
        raise _too_much(error.message) from None
    if not answer.succeeded:
        raise _written_meanwhile()
    return answer.header.revision


def _unchanged(change: Difference) -> Compare:
    return compare_mod(change.key, "=", 0 if change.before is None else change.before.mod_revision)


def _written_meanwhile() -> RefusedError:
    return RefusedError("somebody has written to these keys meanwhile", "Run it again.")


class _Wanted:
    """The changes of a plan, as they are found."""

    def __init__(self, client: Client, without_lease: bool) -> None:
        self._client, self._without_lease = client, without_lease
        self._changes: list[Difference] = []
        self._left_out: list[KeyValue] = []
        self._size_bytes = 0
        self._lasting: dict[int, bool] = {0: True}
        """Lease → whether it is still there."""

    async def add(self, change: Difference) -> None:
        new = change.after
        if new is not None and not await self._lasts(new.lease):
            if not self._without_lease:
                self._left_out.append(new)
                return
            new = KeyValue(key=new.key, value=new.value)
        self._changes.append(Difference(change.key, change.before, new))
        self._size_bytes += len(change.key) + (len(new.value) if new is not None else 0)
        if len(self._changes) > CHANGES_MAX:
            raise _too_much(f"more than {CHANGES_MAX} keys would change")
        if self._size_bytes > CHANGES_BYTES_MAX:
            raise _too_much(f"more than {CHANGES_BYTES_MAX} bytes would be written")

    def plan(self, keys: Range, revision: int, count: int) -> Plan:
        return Plan(keys, revision, count, tuple(self._changes), tuple(self._left_out))

    async def _lasts(self, lease: int) -> bool:
        if lease not in self._lasting:
            self._lasting[lease] = (await self._client.leases.time_to_live(lease)).TTL > 0
        return self._lasting[lease]


def _operation(change: Difference) -> RequestOp:
    if change.after is None:
        return op_delete(change.key)
    return op_put(change.key, change.after.value, lease=change.after.lease)


async def _revision_and_count(client: Client, keys: Range) -> tuple[int, int]:
    response = await client.kv.get(*keys, count_only=True)
    return response.header.revision, response.count


def _too_much(reason: str) -> RefusedError:
    return RefusedError(f"it does not fit into one transaction: {reason}", _NARROWER)


async def _compacted(client: Client, keys: Range, what: str) -> RefusedError:
    oldest = await oldest_revision(client, keys)
    return RefusedError(
        f"nothing is known of {what}: the oldest revision that the cluster has is {oldest}",
        "Restore a backup beside the cluster and take the keys from there.",
    )


def counts_of(changes_made: Sequence[Difference]) -> dict[str, int]:
    """How many keys come back, go, and change."""
    return {
        "created": sum(one.before is None for one in changes_made),
        "deleted": sum(one.after is None for one in changes_made),
        "changed": sum(one.before is not None and one.after is not None for one in changes_made),
    }
