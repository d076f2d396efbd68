"""Copies keys back from a restored copy of the cluster, in batches.

It only puts. The copy cannot tell which keys the cluster should lose: they may have been created on
purpose since, or have expired there because nobody renews its leases. A key with a lease, such as a
lock, belongs to a running client, and is left alone too.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator

from kvorum.client import Client
from kvorum.errors import (
    AuthFailedError,
    CompactedError,
    ConfigError,
    FutureRevisionError,
    UserEmptyError,
    WireError,
)
from kvorum.ops.connection_errors import is_auth_error, reason_of
from kvorum.ops.errors import OperationError
from kvorum.ops.keys.batches import Batch, put_differences
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.ops.keys.reader import compare_reads, read
from kvorum.proto.kv_pb2 import KeyValue


async def copy_back(
    client: Client, copy: Client, keys: Range, revision: int, *, dry_run: bool
) -> AsyncGenerator[Batch]:
    """Give a range the values that it has in `copy` at `revision`; 0 is its current one.

    Raises:
        ConfigError: the copy lacks that revision or those keys, or is the cluster itself.
        OperationError: it cannot be read.
    """
    begun = (await client.kv.get(keys[0], count_only=True)).header.revision
    revision = await _check_copy(client, copy, keys, revision, begun)
    changes = compare_reads(_read_live(client, keys, begun), read(copy, keys, revision))
    async for batch in put_differences(client, changes, begun, dry_run=dry_run):
        yield batch


async def _read_live(client: Client, keys: Range, begun: int) -> AsyncGenerator[KeyValue]:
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
    except CompactedError, FutureRevisionError:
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
