"""Gives keys the values of an export, in batches. Like `copy_back`, it only puts."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence

from kvorum.client import Client
from kvorum.errors import CompactedError, WireError
from kvorum.ops.keys.batches import Batch, put_differences
from kvorum.ops.keys.reader import Difference
from kvorum.ops.keys.rollback import OPS_MAX, is_too_large
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import RangeRequest, RequestOp


async def import_keys(
    client: Client, pairs: Mapping[bytes, bytes], *, dry_run: bool
) -> AsyncGenerator[Batch, None]:
    """Yield the batches as they are written or skipped, in key order."""
    keys = sorted(pairs)
    if not keys:
        return
    begun = (await client.kv.get(keys[0], count_only=True)).header.revision

    async def differences() -> AsyncGenerator[Difference, None]:
        # Not as a range: the keys may be far apart, with many others or forbidden ones between.
        for start in range(0, len(keys), OPS_MAX):
            some = keys[start : start + OPS_MAX]
            for key, live in zip(some, await _read(client, some, begun), strict=True):
                if live is None or live.lease or live.value != pairs[key]:
                    yield Difference(key, live, KeyValue(key=key, value=pairs[key]))

    async for batch in put_differences(client, differences(), begun, dry_run=dry_run):
        yield batch


async def _read(client: Client, keys: Sequence[bytes], revision: int) -> list[KeyValue | None]:
    """Return keys as they were at `revision`, or as they are now if that has been compacted."""
    gets = [RequestOp(request_range=RangeRequest(key=key, revision=revision)) for key in keys]
    try:
        responses = (await client.kv.txn().then(*gets).commit()).responses
    except CompactedError:
        return await _read(client, keys, 0)
    except WireError as error:
        if not (is_too_large(error) and (middle := len(keys) // 2)):
            raise
        first = await _read(client, keys[:middle], revision)
        return first + await _read(client, keys[middle:], revision)
    return [next(iter(response.response_range.kvs), None) for response in responses]
