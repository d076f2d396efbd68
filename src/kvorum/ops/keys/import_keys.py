"""Gives keys the values of an export, in batches. Like `copy_back`, it only puts."""

from __future__ import annotations

from asyncio import Event
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import suppress

from kvorum.client import Client
from kvorum.errors import CompactedError, PermissionDeniedError, WireError
from kvorum.ops.keys.batches import Batch, Skip, put_differences
from kvorum.ops.keys.reader import Difference
from kvorum.ops.keys.rollback import OPS_MAX, is_too_large
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import RangeRequest, RequestOp


async def import_keys(
    client: Client, pairs: Mapping[bytes, bytes], *, dry_run: bool, stop: Event | None = None
) -> AsyncGenerator[Batch]:
    """Yield the batches as they are written or skipped.

    Raises:
        InterruptedError: `stop` was set. Every batch that was written has been yielded.
    """
    keys = sorted(pairs)
    if not keys:
        return
    begun = await _current_revision(client, keys)
    unreadable: list[Difference] = []

    async def differences() -> AsyncGenerator[Difference]:
        # Not as a range: the keys may be far apart, with many others or forbidden ones between.
        for start in range(0, len(keys), OPS_MAX):
            some = keys[start : start + OPS_MAX]
            readable = await _read(client, some, begun)
            for key in some:
                if stop is not None and stop.is_set():
                    raise InterruptedError
                live = readable.get(key)
                change = Difference(key, live, KeyValue(key=key, value=pairs[key]))
                if key not in readable:
                    unreadable.append(change)
                elif live is None or live.lease or live.value != pairs[key]:
                    yield change

    async for batch in put_differences(client, differences(), begun, dry_run=dry_run):
        yield batch
    for change in unreadable:
        yield Batch([change], skip=Skip.DENIED)


async def _current_revision(client: Client, keys: Sequence[bytes]) -> int:
    """Raise PermissionDeniedError if this user may read none of the keys."""
    for key in keys[:-1]:
        with suppress(PermissionDeniedError):
            return (await client.kv.get(key, count_only=True)).header.revision
    return (await client.kv.get(keys[-1], count_only=True)).header.revision


async def _read(
    client: Client, keys: Sequence[bytes], revision: int
) -> dict[bytes, KeyValue | None]:
    """Return keys as they were at `revision`, or as they are now if that has been compacted.

    Those that this user may not read are left out.
    """
    gets = [RequestOp(request_range=RangeRequest(key=key, revision=revision)) for key in keys]
    try:
        responses = (await client.kv.txn().then(*gets).commit()).responses
    except CompactedError:
        return await _read(client, keys, 0)
    except WireError as error:
        is_denied, middle = isinstance(error, PermissionDeniedError), len(keys) // 2
        if is_denied and not middle:
            return {}
        if not (is_denied or (is_too_large(error) and middle)):
            raise
        first = await _read(client, keys[:middle], revision)
        return first | await _read(client, keys[middle:], revision)
    found = (next(iter(response.response_range.kvs), None) for response in responses)
    return dict(zip(keys, found, strict=True))
