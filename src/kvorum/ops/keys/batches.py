"""Puts of any number of keys, in transactions that guard each key against concurrent writes."""

from collections.abc import AsyncGenerator, AsyncIterable, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from itertools import batched
from typing import Final

from kvorum.client import Client, compare_mod, op_delete, op_put
from kvorum.errors import CompactedError, LeaseNotFoundError, PermissionDeniedError, WireError
from kvorum.ops.keys.reader import Difference, is_too_large, read_at
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.status.cluster_status import fetch_cluster_status
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import Compare, RequestOp, TxnRequest
from kvorum.proto.versions import Version

OPS_MAX: Final = 128
"""The default of --max-txn-ops."""
NESTED_OPS_MAX: Final = OPS_MAX // 2
"""A transaction may nest this many transactions with this many operations each."""
CHANGES_MAX: Final = NESTED_OPS_MAX**2
CHANGES_BYTES_MAX: Final = 1_400_000
"""The limit for all keys and values of a transaction: a request may have 1.5 MiB."""
BATCH_BYTES_MAX: Final = 400_000
"""Below what gRPC accepts with any --max-request-bytes, so that the error is etcd's own."""


class Skip(Enum):
    """Why a key that differs is not written."""

    LEASE = "it has a lease"
    EXPIRED = "its lease has expired; see --without-lease"
    LEASE_DENIED = "its lease has keys that this user may not write; see --without-lease"
    NEWER = "it was written again, and keeps its newer value"
    OTHER = "it was created again, and the new object stays"
    CONFLICT = "it was written during the command"
    TOO_LARGE = "its transaction exceeds the cluster's --max-request-bytes"
    DENIED = "this user may not write it"
    ADDRESS = "another Service has its cluster IP or node port"


Planned = tuple[Difference, Skip | None]
"""A change from `before` to `after` (None: no key), and why it is skipped, if it is."""


@dataclass(frozen=True, slots=True)
class Batch:
    """Changes that one transaction has made, that a dry run would make, or that are skipped."""

    changes: Sequence[Difference]
    revision: int = 0
    skip: Skip | None = None


def guard_of(change: Difference) -> Compare:
    """Return the comparison that holds as long as nobody has written the key."""
    return compare_mod(change.key, "=", 0 if change.before is None else change.before.mod_revision)


def operation_of(change: Difference) -> RequestOp:
    """Return the put or delete that makes a change."""
    if change.after is None:
        return op_delete(change.key)
    return op_put(change.key, change.after.value, lease=change.after.lease)


def without_its_lease(change: Difference) -> Difference:
    after = KeyValue()
    after.CopyFrom(change.after or after)
    after.lease = 0
    return replace(change, after=after)


class Leases:
    """Applies `--without-lease` to the keys whose lease has expired."""

    def __init__(self, client: Client, without_lease: bool) -> None:
        self._client, self._without_lease = client, without_lease
        self._exists = {0: True}  # by lease ID; 0 is no lease

    async def check(self, change: Difference) -> Planned:
        lease = change.after.lease if change.after else 0
        if lease not in self._exists:
            self._exists[lease] = (await self._client.leases.time_to_live(lease)).TTL > 0
        if self._exists[lease]:
            return change, None
        return (without_its_lease(change), None) if self._without_lease else (change, Skip.EXPIRED)


async def is_denied(client: Client, change: Difference) -> bool:
    """Try a change behind a comparison that never holds: permissions are checked before it."""
    never = compare_mod(change.key, "<", 0)
    try:
        await client.kv.txn().when(never).then(operation_of(change)).commit()
    except PermissionDeniedError:
        return True
    return False


async def compare_live(
    client: Client, wanted: Iterable[KeyValue], revision: int = 0
) -> AsyncGenerator[Planned]:
    """Yield the wanted keys that differ from the cluster's at `revision`, or if compacted, now."""
    # Not as a range: the keys may be far apart, with many others or forbidden ones between.
    for some in batched(wanted, OPS_MAX, strict=False):
        try:
            readable = await read_at(client, [(kv.key, revision) for kv in some])
        except CompactedError:
            readable = await read_at(client, [(kv.key, 0) for kv in some])
        current = {key: live for (key, _), live in readable.items()}
        for kv in some:
            live = current.get(kv.key)
            if live is None or (live.value, live.lease) != (kv.value, kv.lease):
                yield Difference(kv.key, live, kv), None if kv.key in current else Skip.DENIED


async def plan_overwrite(
    client: Client, wanted: Iterable[KeyValue], begun: int
) -> AsyncGenerator[Planned]:
    """Plan to put keys, unless they have a lease or were written after the revision `begun`.

    A key with a lease, such as a lock, belongs to a running client.
    """
    async for change, skip in compare_live(client, wanted, begun):
        if any(kv and kv.lease for kv in (change.before, change.after)):
            yield change, Skip.LEASE
        elif change.before and change.before.mod_revision > begun:
            yield change, Skip.CONFLICT
        else:
            yield change, skip


@dataclass(frozen=True, slots=True)
class Writer:
    """Writes planned puts, and yields each batch as it is written or skipped."""

    client: Client
    dry_run: bool = False
    without_lease: bool = False
    """Write a key without its lease if that cannot be used."""

    async def write(
        self, planned: AsyncIterable[Planned], *, at_once: bool = False
    ) -> AsyncGenerator[Batch]:
        """With `at_once`, what fits into one transaction is written in one."""
        count_max, bytes_max = (
            (CHANGES_MAX, CHANGES_BYTES_MAX) if at_once else (OPS_MAX, BATCH_BYTES_MAX)
        )
        pending: list[Difference] = []
        size_bytes = 0
        async for change, skip in planned:
            if skip:
                yield Batch([change], skip=skip)
                continue
            pending.append(change)
            size_bytes += _size_of(change)
            if len(pending) > count_max or size_bytes > bytes_max:
                *full, pending = _split(pending)
                count_max, bytes_max = OPS_MAX, BATCH_BYTES_MAX
                size_bytes = sum(map(_size_of, pending))
                async for batch in self.apply_each(full):
                    yield batch
        is_whole = len(pending) <= OPS_MAX or await _can_nest(self.client)
        async for batch in self.apply_each([pending] if is_whole else _split(pending)):
            yield batch

    async def apply_each(self, parts: Iterable[Sequence[Difference]]) -> AsyncGenerator[Batch]:
        for changes in filter(None, parts):
            async for batch in self._apply(changes):
                yield batch

    async def _apply(self, changes: Sequence[Difference]) -> AsyncGenerator[Batch]:
        """Halve a batch that fails, until it fits the member's limits or is the key at fault."""
        if self.dry_run:
            yield Batch(changes)
            return
        try:
            written, changes = await self._commit(changes)
        except WireError as error:
            skip = _skip_for(error)
        else:
            skip = Skip.CONFLICT
            if written.changes:
                yield written
        retries = [changes[: len(changes) // 2], changes[len(changes) // 2 :]]
        if len(changes) == 1:
            (change,) = changes
            detached = without_its_lease(change)
            if skip is Skip.DENIED and change != detached:
                skip = skip if await is_denied(self.client, detached) else Skip.LEASE_DENIED
            if not (self.without_lease and skip in {Skip.EXPIRED, Skip.LEASE_DENIED}):
                yield Batch(changes, skip=skip)
                return
            retries = [[detached]]
        async for batch in self.apply_each(retries):
            yield batch

    async def _commit(self, changes: Sequence[Difference]) -> tuple[Batch, Sequence[Difference]]:
        """Return what was written, and the changes behind a guard that has failed."""
        txn = self.client.kv.txn()
        if len(changes) <= OPS_MAX:
            txn = txn.when(*map(guard_of, changes)).then(*map(operation_of, changes))
            if (response := await txn.commit()).succeeded:
                return Batch(changes, response.header.revision), ()
            return Batch(()), changes
        parts = list(batched(changes, NESTED_OPS_MAX, strict=False))
        nested = (TxnRequest(compare=map(guard_of, p), success=map(operation_of, p)) for p in parts)
        response = await txn.then(*(RequestOp(request_txn=one) for one in nested)).commit()
        written: list[Difference] = []
        failed: list[Difference] = []
        for part, result in zip(parts, response.responses, strict=True):
            (written if result.response_txn.succeeded else failed).extend(part)
        return Batch(written, response.header.revision), failed


async def _can_nest(client: Client) -> bool:
    """Return whether every member supports a transaction within a transaction."""
    try:
        (await fetch_cluster_status(client)).require_version("nesting", Version(3, 3))
    except RefusedError:
        return False
    return True


def _size_of(change: Difference) -> int:
    """Count the key again for its guard, and the old value, which an undo writes."""
    values = (len(kv.value) for kv in (change.before, change.after) if kv is not None)
    return 2 * len(change.key) + max(values)


def _split(changes: Sequence[Difference]) -> list[list[Difference]]:
    """Return batches that fit etcd's default limits."""
    batches: list[list[Difference]] = []
    size_bytes = 0
    for change in changes:
        size_bytes += _size_of(change)
        if not batches or len(batches[-1]) == OPS_MAX or size_bytes > BATCH_BYTES_MAX:
            batches.append([])
            size_bytes = _size_of(change)
        batches[-1].append(change)
    return batches


def _skip_for(error: WireError) -> Skip:
    """Return why a key is rejected. Raise an error that any key would get, such as NOSPACE."""
    if is_too_large(error):
        return Skip.TOO_LARGE
    if isinstance(error, PermissionDeniedError):
        return Skip.DENIED
    if isinstance(error, LeaseNotFoundError):
        return Skip.EXPIRED
    raise error
