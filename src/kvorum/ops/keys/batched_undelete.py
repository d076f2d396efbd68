"""Undoes one deletion of any size. It only creates missing keys, so it can be repeated."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace

from kvorum.client import Client
from kvorum.errors import CompactedError, ConfigError
from kvorum.ops.errors import RefusedError
from kvorum.ops.keys.batches import Batch, Skip, apply_batch, group_changes, guarded_size
from kvorum.ops.keys.pager import Range
from kvorum.ops.keys.reader import Difference, compare_reads, differences, read
from kvorum.ops.keys.rollback import CHANGES_BYTES_MAX, OPS_MAX, SEE_HISTORY, compacted_error
from kvorum.proto.kv_pb2 import KeyValue


async def needs_batches(client: Client, keys: Range, revision: int) -> bool:
    """Return whether a range that `revision` deleted is too much to guard key by key at once."""
    count = size_bytes = 0
    async with aclosing(read(client, keys, revision - 1)) as kvs:
        async for kv in kvs:
            count += 1
            size_bytes += guarded_size(kv)
            if count > OPS_MAX or size_bytes > CHANGES_BYTES_MAX:
                return True
    return False


async def undelete_in_batches(
    client: Client, keys: Range, revision: int, *, without_lease: bool, dry_run: bool
) -> AsyncGenerator[Batch]:
    """Restore the keys that `revision` deleted and that are still missing, in key order.

    Raises:
        ConfigError: the revision is in the future.
        RefusedError: it is compacted, or deleted none of the keys. Nothing was written.
        CompactedError: a compaction has overtaken the restore.
    """
    async for batch in group_changes(_plan(client, keys, revision)):
        for checked in [batch] if batch.skip else await _check_leases(client, batch, without_lease):
            async for part in apply_batch(client, checked, dry_run=dry_run):
                yield replace(part, skip=Skip.NEWER) if part.skip is Skip.CONFLICT else part


async def _plan(
    client: Client, keys: Range, revision: int
) -> AsyncGenerator[tuple[Difference, Skip | None]]:
    now = (await client.kv.get(keys[0], count_only=True)).header.revision
    if revision > now:
        raise ConfigError(f"there is no revision {revision} yet; the current one is {now}")
    deleted = _read_deleted(client, keys, revision)
    async for change in compare_reads(read(client, keys, now), deleted):
        if change.before is None:
            yield change, None
        elif change.after is not None and change.after.value != change.before.value:
            yield change, Skip.NEWER


async def _read_deleted(client: Client, keys: Range, revision: int) -> AsyncGenerator[KeyValue]:
    has_keys = False
    try:
        async for change in differences(client, keys, revision - 1, revision):
            if change.before is not None and change.after is None:
                has_keys = True
                yield change.before
    except CompactedError:
        if has_keys:
            raise
        raise await compacted_error(client, keys, f"revision {revision - 1}") from None
    if not has_keys:
        raise RefusedError(f"revision {revision} deleted no such key", SEE_HISTORY)


async def _check_leases(client: Client, batch: Batch, without_lease: bool) -> list[Batch]:
    """Split off the keys whose lease has expired, or with `without_lease`, detach them from it."""
    kvs = [change.after for change in batch.changes if change.after is not None]
    ids = list({kv.lease for kv in kvs} - {0})
    leases = await asyncio.gather(*map(client.leases.time_to_live, ids))
    expired = {lease_id for lease_id, lease in zip(ids, leases, strict=True) if lease.TTL <= 0}
    kept, skipped = [], []
    for change, kv in zip(batch.changes, kvs, strict=True):
        if kv.lease not in expired:
            kept.append(change)
        elif without_lease:
            kept.append(replace(change, after=KeyValue(key=kv.key, value=kv.value)))
        else:
            skipped.append(Batch([change], skip=Skip.EXPIRED))
    return [*skipped, Batch(kept)] if kept else skipped
