"""The FIFO wait queue that locks and elections are built on.

A waiter puts the key `name/<lease ID in hex>` with its lease. The key with the lowest create
revision is the holder, and deleting a key leaves the queue. Each waiter watches only its
predecessor.

Source: etcd client/v3/concurrency (key names, order); docs/facts/client.md, "Locks and elections".
"""

import contextlib
import logging

from kvorum.client.watcher import watch_after
from kvorum.errors import CompactedError
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.ranges import prefix_end
from kvorum.proto.rpc_pb2 import RangeRequest, RequestOp, ResponseHeader
lazy from kvorum.client.client import Client

_log = logging.getLogger("kvorum.client")


def queue_prefix(name: bytes) -> bytes:
    """Return the key prefix of the queue `name`."""
    return name + b"/"


def key_of(name: bytes, lease_id: int) -> bytes:
    return queue_prefix(name) + b"%x" % lease_id


def is_waiter(name: bytes, kv: KeyValue) -> bool:
    """Return whether a key of a queue is a waiter's. Warn if not, because it blocks them all."""
    if kv.key == key_of(name, kv.lease):
        return True
    _log.warning("the ordinary key %r blocks the lock or election whose prefix it has", kv.key)
    return False


def first_request(name: bytes) -> RangeRequest:
    """Build the request for the oldest key in the queue."""
    prefix = queue_prefix(name)
    return RangeRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        limit=1,
        sort_order=RangeRequest.ASCEND,
        sort_target=RangeRequest.CREATE,
    )


def first_operation(name: bytes) -> RequestOp:
    return RequestOp(request_range=first_request(name))


async def first_in(client: Client, name: bytes) -> tuple[KeyValue | None, ResponseHeader]:
    """Return the oldest key in the queue, if any, and the response header."""
    response = await client.kv.range(first_request(name), timeout_s=None)
    return (response.kvs[0] if response.kvs else None), response.header


async def wait_for_turn(client: Client, name: bytes, created: int) -> None:
    """Wait until no key created before revision `created` remains."""
    prefix = queue_prefix(name)
    request = RangeRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        limit=1,
        sort_order=RangeRequest.DESCEND,
        sort_target=RangeRequest.CREATE,
        max_create_revision=created - 1,
    )
    while True:
        response = await client.kv.range(request, timeout_s=None)
        if not response.kvs:
            return
        is_waiter(name, response.kvs[0])
        await wait_deleted(client, response.kvs[0].key, response.header)


async def wait_deleted(client: Client, key: bytes, read: ResponseHeader) -> None:
    """Wait until `key` may have been deleted since the read with this header."""
    await wait_for_event(client, key, Event.DELETE, read)


async def wait_for_event(client: Client, key: bytes, kind: int, read: ResponseHeader) -> None:
    """Wait for an event of this type, or for a compaction or restore that may have hidden one."""
    with contextlib.suppress(CompactedError):
        async with watch_after(client, read, key) as watcher:
            async for response in watcher:
                if any(event.type == kind for event in response.events):
                    return
