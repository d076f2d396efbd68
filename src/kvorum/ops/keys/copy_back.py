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

from kvorum.client import Client, compare_mod
from kvorum.errors import (
    AuthFailedError,
    CompactedError,
    ConfigError,
    FutureRevisionError,
    PermissionDeniedError,
    UserEmptyError,
    WireError,
)
from kvorum.ops.connection_errors import is_auth_error, reason_of
from kvorum.ops.errors import OperationError
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.ops.keys.reader import Difference, compare_reads, read
from kvorum.ops.keys.rollback import OPS_MAX, guard_of, is_too_large, operation_of
from kvorum.proto.kv_pb2 import KeyValue

BATCH_BYTES_MAX: Final = 400_000
"""Below what gRPC accepts with any --max-request-bytes, so that the error is etcd's own."""


class Skip(Enum):
    """Why a key that differs is not copied."""

    LEASE = "it has a lease"
    CONFLICT = "it was written during the command"
    TOO_LARGE = "it exceeds the cluster's --max-request-bytes"
    DENIED = "this user may not write it"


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
    async for change in compare_reads(_read_live(client, keys, begun), read(copy, keys, revision)):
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


async def _read_live(client: Client, keys: Range, begun: int) -> AsyncGenerator[KeyValue, None]:
    """Yield the keys as the command has found them, so that a guard also fails after a delete.

    If a compaction overtakes the read, the remaining keys are yielded as they are now.
    """
    start = keys[0]
    try:
        async for kv in read(client, keys, begun):
            start = kv.key + b"\0"
            yield kv
    except CompactedError:
        if is_in_range(start, keys):
            async for kv in read(client, (start, keys[1])):
                yield kv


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
        if isinstance(error, UserEmptyError):
            reason += (
                ". It has the authentication of its backup: pass --user, or for a login by"
                " certificate, start the copy with TLS and --client-cert-auth"
            )
        elif is_auth_error(error) or isinstance(error, AuthFailedError):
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
    elif skip is Skip.TOO_LARGE:
        yield await _put_unguarded(client, changes[0])
    else:
        yield Batch(changes, skip=skip)


def _skip_for(error: WireError) -> Skip:
    """Return why a key is rejected. Raise an error that any key would get, such as NOSPACE."""
    if is_too_large(error):
        return Skip.TOO_LARGE
    if isinstance(error, PermissionDeniedError):
        return Skip.DENIED
    raise error


async def _put_unguarded(client: Client, change: Difference) -> Batch:
    """Write a value that leaves no room for a guard. A write that slips in is put back."""
    assert change.after is not None
    if not (await client.kv.txn().when(guard_of(change)).commit()).succeeded:
        return Batch([change], skip=Skip.CONFLICT)
    try:
        revision = (await client.kv.put(change.key, change.after.value)).header.revision
    except WireError as error:
        return Batch([change], skip=_skip_for(error))
    replaced = next(iter((await client.kv.get(change.key, revision=revision - 1)).kvs), None)
    if replaced == change.before:
        return Batch([change], revision)
    undo = operation_of(Difference(change.key, change.after, replaced))
    await client.kv.txn().when(compare_mod(change.key, "=", revision)).then(undo).commit()
    return Batch([change], skip=Skip.CONFLICT)
