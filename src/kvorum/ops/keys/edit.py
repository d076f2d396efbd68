"""Writes that succeed only if the keys are still as their author saw them.

Each returns the new revision, or raises RefusedError and changes nothing. A restored cluster reuses
revisions, so a `mod_revision` does not identify a value; a digest, if one is given, does.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from hashlib import sha256

from kvorum.client import Client, compare_mod, compare_value, op_delete
from kvorum.errors import PermissionDeniedError, WireError
from kvorum.ops.keys.batches import CHANGES_BYTES_MAX, operation_of
from kvorum.ops.keys.history_reader import History
from kvorum.ops.keys.pager import Range
from kvorum.ops.keys.reader import changes, is_too_large
from kvorum.ops.keys.rollback import detach_denied_leases, plan_rollback, require_range_guards
from kvorum.ops.operation.errors import RefusedError
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.rpc_pb2 import Compare, PutRequest, RequestOp

DIGEST_KEYS_MAX = 10_000
DIGEST_BYTES_MAX = 16 << 20
"""Beyond these, the keys of a range are only counted: a dialog waits for them to be read."""


def digest_of(kv: KeyValue | None) -> str:
    """Return what identifies a key's value; empty if there is no key."""
    return sha256(kv.value).hexdigest() if kv else ""


async def digest_of_range(count: int, kvs: AsyncGenerator[KeyValue]) -> str:
    """Return what identifies a range of `count` keys: their names, revisions and values."""
    digest, keys, size_bytes = sha256(b"%d" % count), 0, 0
    async with aclosing(kvs):
        async for kv in kvs:
            digest.update(sha256(kv.SerializeToString()).digest())
            keys, size_bytes = keys + 1, size_bytes + kv.ByteSize()
            if keys == DIGEST_KEYS_MAX or size_bytes > DIGEST_BYTES_MAX:
                break
    return digest.hexdigest()


async def put_unless_changed(
    client: Client, key: bytes, value: bytes, mod_revision: int, digest: str = ""
) -> int:
    """Replace a key's value and keep its lease; with `mod_revision` 0, create the key."""
    put = RequestOp(request_put=PutRequest(key=key, value=value, ignore_lease=mod_revision > 0))
    return await _write(client, key, put, mod_revision, digest)


async def restore_unless_changed(
    client: Client,
    key: bytes,
    to_revision: int,
    mod_revision: int,
    digest: str = "",
    restored_digest: str = "",
) -> int:
    """Roll a key back, without a lease that it cannot have. `mod_revision` 0: it is deleted."""
    plan = await plan_rollback(History(client), (key, b""), to_revision, without_lease=True)
    if not plan.changes:
        raise RefusedError(f"the key already has the value of revision {to_revision}", "")
    [change] = plan.changes
    if restored_digest and restored_digest != digest_of(change.after):
        raise _reused_error(to_revision)
    try:
        return await _write(client, key, operation_of(change), mod_revision, digest)
    except PermissionDeniedError:
        [change] = await detach_denied_leases(client, [change], without_lease=True)
        return await _write(client, key, operation_of(change), mod_revision, digest)


async def _write(
    client: Client, key: bytes, operation: RequestOp, mod_revision: int, digest: str
) -> int:
    async def commit(*more: Compare) -> int:
        guards = compare_mod(key, "=", mod_revision), *more
        response = await client.kv.txn().when(*guards).then(operation).commit()
        if not response.succeeded:
            raise _changed_error(mod_revision)
        return response.header.revision

    if digest:
        kvs = (await client.kv.get(key)).kvs
        if not kvs or kvs[0].mod_revision != mod_revision:
            raise _changed_error(mod_revision)
        if digest_of(kvs[0]) != digest:
            raise _reused_error(mod_revision)
        # If both values do not fit into one request, the check above has to do.
        if len(kvs[0].value) + operation.ByteSize() <= CHANGES_BYTES_MAX:
            try:
                return await commit(compare_value(key, "=", kvs[0].value))
            except WireError as error:
                if not is_too_large(error):
                    raise
    return await commit()


async def delete_unless_changed(
    client: Client, keys: Range, revision: int, seen: Sequence[KeyValue], *, must_exist: bool
) -> int:
    """Delete a range, unless a key of it was written after `revision`, or one of `seen` is gone."""
    if keys[1]:
        await require_range_guards(client, "delete the keys one by one")
    guards = [compare_mod(keys[0], "<", revision + 1, keys[1])]
    guards += [compare_mod(kv.key, "=", kv.mod_revision) for kv in seen]
    response = await client.kv.txn().when(*guards).then(op_delete(*keys)).commit()
    if not response.succeeded:
        raise RefusedError(f"a key has changed after revision {revision}", "nothing was deleted")
    # Deleting nothing makes no revision, and an undo would name that of another write.
    if must_exist and not response.responses[0].response_delete_range.deleted:
        raise RefusedError("this has been deleted since the preview", "")
    return response.header.revision


async def find_deletion(client: Client, keys: Range, since: int) -> int:
    """Return the revision that emptied a range before any other write after `since`, or 0."""
    now = (await client.kv.get(keys[0], count_only=True)).header.revision
    revision = 0
    async with aclosing(changes(client, keys, since, now)) as events:
        async for event in events:
            if event.type != Event.DELETE:
                break
            revision = event.kv.mod_revision
    if revision and (await client.kv.get(*keys, revision=revision, count_only=True)).count:
        return 0
    return revision


def _reused_error(revision: int) -> RefusedError:
    reason = f"revision {revision} has another value than the one shown, as after a restore"
    return RefusedError(reason, "nothing was written")


def _changed_error(mod_revision: int) -> RefusedError:
    changed = f"has changed since revision {mod_revision}, or was deleted"
    reason = changed if mod_revision else "already exists"
    return RefusedError(f"the key {reason}", "nothing was written")
