"""Gives keys the values of an export, in batches. It only puts."""

from asyncio import Event
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import suppress

from kvorum.client import Client
from kvorum.errors import PermissionDeniedError
from kvorum.ops.keys.batches import Batch, Planned, Writer, plan_overwrite
from kvorum.proto.kv_pb2 import KeyValue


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

    async def plan() -> AsyncGenerator[Planned]:
        async for planned in plan_overwrite(client, map(wanted, keys), begun):
            check_stop()
            yield planned

    def wanted(key: bytes) -> KeyValue:
        check_stop()  # also among keys that need no change
        return KeyValue(key=key, value=pairs[key])

    def check_stop() -> None:
        if stop is not None and stop.is_set():
            raise InterruptedError

    async for batch in Writer(client, dry_run).write(plan()):
        yield batch


async def _current_revision(client: Client, keys: Sequence[bytes]) -> int:
    """Raise PermissionDeniedError if this user may read none of the keys."""
    for key in keys[:-1]:
        with suppress(PermissionDeniedError):
            return (await client.kv.get(key, count_only=True)).header.revision
    return (await client.kv.get(keys[-1], count_only=True)).header.revision
