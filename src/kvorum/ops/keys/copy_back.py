"""Copies keys back from a restored copy of the cluster, in batches.

It only puts. The copy cannot tell which keys the cluster should lose: they may have been created on
purpose since, or have expired there because nobody renews its leases. A key with a lease, such as a
lock, belongs to a running client, and is left alone too.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

from kvorum.client import Client
from kvorum.errors import (
    AuthFailedError,
    CompactedError,
    ConfigError,
    FutureRevisionError,
    RequestTooLargeError,
    TooManyOpsError,
    WireError,
)
from kvorum.ops.connection_errors import is_auth_error, reason_of
from kvorum.ops.errors import OperationError
from kvorum.ops.keys.pager import Range
from kvorum.ops.keys.reader import Difference, compare_reads, read
from kvorum.ops.keys.rollback import OPS_MAX, guard_of, operation_of

BATCH_BYTES_MAX: Final = 400_000
"""Below what gRPC accepts with any --max-request-bytes, so that the error is etcd's own."""


class Skip(Enum):
    """Why a key that differs is not copied."""

    LEASE = "it has a lease"
    CONFLICT = "it was written during the command"
    TOO_LARGE = "it is too large for a guarded write"


@dataclass(frozen=True, slots=True)
class Batch:
    """Changes that one transaction has made, that a dry run would make, or that are skipped."""

    changes: Sequence[Difference]
    revision: int = 0
    skip: Skip | None = None


async def copy_back(
    client: Client, copy: Client, keys: Range, revision: int, *, dry_run: bool
) -> AsyncGenerator[Batch, None]:
    """Give a range the values that it has in `copy` at `revision`; 0 is its current one.

    Raises:
        ConfigError: the copy lacks that revision or those keys, or is the cluster itself.
        OperationError: it cannot be read.
    """
    async for batch in _plan(client, copy, keys, revision):
        if batch.skip or dry_run:
            yield batch
        else:
            async for part in _apply(client, batch.changes):
                yield part


async def _plan(
    client: Client, copy: Client, keys: Range, revision: int
) -> AsyncGenerator[Batch, None]:
    begun = (await client.kv.get(keys[0], count_only=True)).header.revision
    revision = await _check_copy(client, copy, keys, revision, begun)
    changes: list[Difference] = []
    size_bytes = 0
    # The cluster is not read at one revision, which a compaction could overtake.
    async for change in compare_reads(read(client, keys), read(copy, keys, revision)):
        live, old = change.before, change.after
        if old is None:
            continue
        if old.lease or (live and live.lease):
            yield Batch([change], skip=Skip.LEASE)
        elif live and live.mod_revision > begun:
            yield Batch([change], skip=Skip.CONFLICT)
        else:
            more_bytes = 2 * len(old.key) + len(old.value)  # the guard repeats the key
            if changes and (len(changes) == OPS_MAX or size_bytes + more_bytes > BATCH_BYTES_MAX):
                yield Batch(changes)
                changes, size_bytes = [], 0
            changes.append(change)
            size_bytes += more_bytes
    if changes:
        yield Batch(changes)


async def _check_copy(client: Client, copy: Client, keys: Range, revision: int, begun: int) -> int:
    """Return the revision to read. A copy that can restore nothing must not look like a success."""
    try:
        found = await copy.kv.get(*keys, revision=revision, count_only=True)
    except (CompactedError, FutureRevisionError):
        raise ConfigError(
            f"the copy does not have revision {revision}; leave out --to-revision"
        ) from None
    except WireError as error:
        reason = reason_of(error)
        if is_auth_error(error) or isinstance(error, AuthFailedError):
            reason += (
                ". It has the users and passwords of its backup: update them on the copy, with"
                " `etcdctl user`"
            )
        raise OperationError(f"the copy cannot be read: {reason}") from None
    old, live = found.header, (await client.kv.get(keys[0], count_only=True)).header
    # The ID alone does not tell: a copy that is restored with the cluster's flags has the same.
    if (
        not revision
        and old.cluster_id == live.cluster_id
        and begun <= old.revision <= live.revision
    ):
        raise ConfigError(
            "--from-copy and --endpoints name the same cluster, at the same revision; pass the"
            " restored copy to the first, and the live cluster to the second"
        )
    if not found.count:
        raise ConfigError(
            "the copy has no key with this prefix; check the prefix, or restore an earlier point"
        )
    return revision or old.revision


async def _apply(client: Client, changes: Sequence[Difference]) -> AsyncGenerator[Batch, None]:
    """Halve a batch that fails, until it fits the member's limits or is the key at fault."""
    txn = client.kv.txn().when(*map(guard_of, changes)).then(*map(operation_of, changes))
    try:
        response = await txn.commit()
    except (TooManyOpsError, RequestTooLargeError):
        response = None
    if response and response.succeeded:
        yield Batch(changes, response.header.revision)
    elif middle := len(changes) // 2:
        for half in (changes[:middle], changes[middle:]):
            async for batch in _apply(client, half):
                yield batch
    else:
        yield Batch(changes, skip=Skip.CONFLICT if response else Skip.TOO_LARGE)
