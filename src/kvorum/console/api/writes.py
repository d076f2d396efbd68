"""The writes of the Keys view.

With `witness` (a fingerprint of the data; see `console.witness`), a write happens only in that
history. With `attempt`, a name for the write, a repeat is told what has become of the first.
A write passes the revision and the `digest` (a hash) that the page saw, and fails after a change.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

from kvorum.console.api.call import Call, Document, Documents
from kvorum.console.api.edit import deleted_range, draft_of, range_digest, unguarded_command
from kvorum.console.api.key import fetch
from kvorum.console.cluster_id import OtherClusterError, shown_cluster
from kvorum.console.witness import Witness, require_witness, take_witness
from kvorum.errors import CompactedError, FutureRevisionError, NoSpaceError, PermissionDeniedError
from kvorum.ops.keys.edit import (
    delete_unless_changed,
    digest_of,
    find_deletion,
    put_unless_changed,
    restore_unless_changed,
)
from kvorum.ops.keys.names import format_key
from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.status.cluster_status import fetch_cluster_status
from kvorum.proto.kv_pb2 import KeyValue


async def witness(call: Call) -> Documents:
    """Return a new witness, if the history still includes the one given."""
    renewed = ""
    with suppress(PermissionDeniedError):  # a user who may read no key can write none here
        renewed = (await take_witness(call.console)).format()
    await _require_history(call)  # afterwards, so that it vouches for the new one
    yield {"witness": renewed}


async def _require_history(call: Call) -> None:
    if text := call.text("witness"):
        await require_witness(call.console, Witness.parse(text))


async def _require_one_cluster(call: Call) -> None:
    """Check all endpoints: the write may take another one than the check of the ID before it."""
    if shown_cluster.get() and len(call.client.endpoints) > 1:
        with suppress(RefusedError):  # gRPC proxies hide the members
            if foreign := (await fetch_cluster_status(call.client)).foreign_endpoints:
                raise OtherClusterError("; ".join(foreign))


async def _guarded(
    write: Callable[[Call], Awaitable[Document]],
    find: Callable[[Call], Awaitable[Document | None]],
    call: Call,
) -> Documents:
    """Run `write` in the shown cluster. `find` returns its result if the keys show its effect."""

    async def write_here() -> Document:
        await _require_one_cluster(call)
        await _require_history(call)
        try:
            return await write(call)
        except NoSpaceError:  # etcd applies the write that crosses the quota, and reports this
            if found := await find_here():
                return found
            raise

    async def find_here() -> Document | None:
        found = await find(call)
        await _require_history(call)
        return found

    name = call.text("attempt")
    yield await (call.console.attempts.run(name, write_here, find_here) if name else write_here())


async def _put(call: Call) -> Document:
    key, expected = call.key("key", required=True), call.number("mod_revision")
    digest = call.text("digest")
    revision = await put_unless_changed(call.client, key, draft_of(call), expected, digest)
    return {"revision": revision, "key": format_key(key)}


async def _find_put(call: Call) -> Document | None:
    return await _find_value(call, digest_of(KeyValue(value=draft_of(call))))


async def _restore(call: Call) -> Document:
    key, revision = call.key("key", required=True), call.number("revision", least=1)
    seen = call.number("mod_revision"), call.text("digest"), call.text("restored_digest")
    return {"revision": await restore_unless_changed(call.client, key, revision, *seen)}


async def _find_restore(call: Call) -> Document | None:
    return await _find_value(call, call.text("restored_digest"))


async def _find_value(call: Call, digest: str) -> Document | None:
    """Return a write's result if the key has been given the value of `digest` since it was read."""
    kv = await fetch(call)
    if kv and kv.mod_revision > call.number("mod_revision") and digest_of(kv) == digest:
        return {"revision": kv.mod_revision, "key": format_key(kv.key)}
    return None


async def _delete(call: Call) -> Document:
    keys, revision = deleted_range(call), call.number("revision", least=1)
    seen: Sequence[KeyValue] = ()
    if call.text("digest"):
        # This key ties the transaction to the cluster in which the preview is compared next.
        seen = (await call.client.kv.get(*keys, limit=1, keys_only=True)).kvs
        await _require_previewed(call, revision)
    try:
        deleted = await delete_unless_changed(
            call.client, keys, revision, seen, must_exist=call.flag("must_exist")
        )
    except NoSpaceError:
        reason = "the database is full, and this etcd then rejects a guarded deletion"
        raise RefusedError(reason, f"use `{unguarded_command(call)}`") from None
    return {"revision": deleted}


async def _require_previewed(call: Call, revision: int) -> None:
    """Compare the keys with the preview. The transaction only rules out later writes."""
    keys = deleted_range(call)
    try:
        page = await call.client.kv.get(*keys, revision=revision, count_only=True)
    except CompactedError, FutureRevisionError:
        page = await call.client.kv.get(*keys, count_only=True)
        revision = page.header.revision
    if await range_digest(call, revision, page.count) != call.text("digest"):
        raise RefusedError("the keys are not those of the preview", "nothing was deleted")


async def _find_delete(call: Call) -> Document | None:
    revision = await find_deletion(call.client, deleted_range(call), call.number("revision", 1))
    return {"revision": revision} if revision else None


READS = {"witness": witness}
WRITES = {
    "put": partial(_guarded, _put, _find_put),
    "restore": partial(_guarded, _restore, _find_restore),
    "delete": partial(_guarded, _delete, _find_delete),
}
