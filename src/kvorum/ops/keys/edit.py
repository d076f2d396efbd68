"""Writes that succeed only if the keys are still as their author saw them.

Each returns the new revision, or raises RefusedError and changes nothing.
"""

from __future__ import annotations

from kvorum.client import Client, compare_mod, op_delete
from kvorum.ops.errors import RefusedError
from kvorum.ops.keys.pager import Range
from kvorum.ops.keys.rollback import apply_plan, plan_rollback, require_range_guards
from kvorum.proto.rpc_pb2 import PutRequest, RequestOp


async def put_unless_changed(client: Client, key: bytes, value: bytes, mod_revision: int) -> int:
    """Replace a key's value and keep its lease; with `mod_revision` 0, create the key."""
    put = RequestOp(request_put=PutRequest(key=key, value=value, ignore_lease=mod_revision > 0))
    response = await client.kv.txn().when(compare_mod(key, "=", mod_revision)).then(put).commit()
    if not response.succeeded:
        raise _changed_error(mod_revision)
    return response.header.revision


async def restore_unless_changed(
    client: Client, key: bytes, to_revision: int, mod_revision: int
) -> int:
    """Roll a key back, without its lease if that has expired. `mod_revision` 0: it is deleted."""
    plan = await plan_rollback(client, (key, b""), to_revision, without_lease=True)
    if not plan.changes:
        raise RefusedError(f"the key already has the value of revision {to_revision}", "")
    current = plan.changes[0].before
    if (current.mod_revision if current else 0) != mod_revision:
        raise _changed_error(mod_revision)
    return await apply_plan(client, plan, guard_range=False)


async def delete_unless_changed(client: Client, keys: Range, revision: int) -> int:
    """Delete a range, unless one of its keys was written after `revision`."""
    if keys[1]:
        await require_range_guards(client, "delete the keys one by one")
    guard = compare_mod(keys[0], "<", revision + 1, keys[1])
    response = await client.kv.txn().when(guard).then(op_delete(*keys)).commit()
    if not response.succeeded:
        raise RefusedError(f"a key was written after revision {revision}", "nothing was deleted")
    return response.header.revision


def _changed_error(mod_revision: int) -> RefusedError:
    changed = f"has changed since revision {mod_revision}, or was deleted"
    reason = changed if mod_revision else "already exists"
    return RefusedError(f"the key {reason}", "nothing was written")
