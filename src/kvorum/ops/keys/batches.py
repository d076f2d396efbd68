"""Puts of any number of keys, in transactions that guard each key against concurrent writes."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

from kvorum.client import Client
from kvorum.errors import LeaseNotFoundError, PermissionDeniedError, WireError
from kvorum.ops.keys.reader import Difference
from kvorum.ops.keys.rollback import OPS_MAX, guard_of, is_too_large, operation_of
from kvorum.proto.kv_pb2 import KeyValue

BATCH_BYTES_MAX: Final = 400_000
"""Below what gRPC accepts with any --max-request-bytes, so that the error is etcd's own."""


class Skip(Enum):
    """Why a key that differs is not written."""

    LEASE = "it has a lease"
    EXPIRED = "its lease has expired; see --without-lease"
    NEWER = "it was written again, and keeps its newer value"
    CONFLICT = "it was written during the command"
    TOO_LARGE = "its transaction exceeds the cluster's --max-request-bytes"
    DENIED = "this user may not write it"


@dataclass(frozen=True, slots=True)
class Batch:
    """Changes that one transaction has made, that a dry run would make, or that are skipped."""

    changes: Sequence[Difference]
    revision: int = 0
    skip: Skip | None = None


def guarded_size(kv: KeyValue) -> int:
    """Return the bytes that a key adds to a transaction. Its guard repeats its name."""
    return 2 * len(kv.key) + len(kv.value)


async def put_differences(
    client: Client, changes: AsyncGenerator[Difference], begun: int, *, dry_run: bool
) -> AsyncGenerator[Batch]:
    """Give keys their `after` values, unless they have a lease or were written after `begun`."""

    async def plan() -> AsyncGenerator[tuple[Difference, Skip | None]]:
        async for change in changes:
            live, new = change.before, change.after
            if new is None:
                continue
            if new.lease or (live and live.lease):
                yield change, Skip.LEASE
            elif live and live.mod_revision > begun:
                yield change, Skip.CONFLICT
            else:
                yield change, None

    async for batch in group_changes(plan()):
        async for part in apply_batch(client, batch, dry_run=dry_run):
            yield part


async def group_changes(
    planned: AsyncGenerator[tuple[Difference, Skip | None]],
) -> AsyncGenerator[Batch]:
    """Yield batches that fit etcd's default limits, and each skipped change by itself."""
    changes: list[Difference] = []
    size_bytes = 0
    async for change, skip in planned:
        if skip:
            yield Batch([change], skip=skip)
            continue
        assert change.after is not None
        # The old values count too, since an undo writes them in one transaction.
        more_bytes = max(guarded_size(kv) for kv in (change.before, change.after) if kv is not None)
        if changes and (len(changes) == OPS_MAX or size_bytes + more_bytes > BATCH_BYTES_MAX):
            yield Batch(changes)
            changes, size_bytes = [], 0
        changes.append(change)
        size_bytes += more_bytes
    if changes:
        yield Batch(changes)


async def apply_batch(client: Client, batch: Batch, *, dry_run: bool) -> AsyncGenerator[Batch]:
    """Yield the parts of a batch as they are written or skipped."""
    if batch.skip or dry_run:
        yield batch
    else:
        async for part in _apply(client, batch.changes):
            yield part


async def _apply(client: Client, changes: Sequence[Difference]) -> AsyncGenerator[Batch]:
    """Halve a batch that fails, until it fits the member's limits or is the key at fault."""
    txn = client.kv.txn().when(*map(guard_of, changes)).then(*map(operation_of, changes))
    try:
        response = await txn.commit()
    except WireError as error:
        skip = _skip_for(error)
    else:
        if response.succeeded:
            yield Batch(changes, response.header.revision)
            return
        skip = Skip.CONFLICT
    if middle := len(changes) // 2:
        for half in (changes[:middle], changes[middle:]):
            async for batch in _apply(client, half):
                yield batch
    else:
        yield Batch(changes, skip=skip)


def _skip_for(error: WireError) -> Skip:
    """Return why a key is rejected. Raise an error that any key would get, such as NOSPACE."""
    if is_too_large(error):
        return Skip.TOO_LARGE
    if isinstance(error, PermissionDeniedError):
        return Skip.DENIED
    if isinstance(error, LeaseNotFoundError):
        return Skip.EXPIRED
    raise error
