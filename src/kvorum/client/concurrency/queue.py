"""The FIFO wait queue that locks and elections are built on.

A waiter puts the key `name/<lease ID in hex>` with its lease. The key with the lowest create
revision is the holder, and deleting a key leaves the queue. Each waiter watches only its
predecessor.

etcd's clients wait for every key under `name/`, even for one that nobody will ever delete. `Queue`
skips the two kinds of keys that no client uses as a waiter of `name`. Skipping more would break
mutual exclusion: Go's `ResumeElection` moves a leader's key to another lease, and its `RWMutex`
puts `name/write/<time>`.

Source: etcd client/v3/concurrency (key names, order); docs/facts/client.md, "Locks and elections".
"""

import contextlib
import logging
from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter

from kvorum.client.calls.call import Timeout
from kvorum.client.pages import read_range
from kvorum.client.watcher import watch_after
from kvorum.errors import CompactedError
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.ranges import prefix_range
from kvorum.proto.rpc_pb2 import RangeRequest, ResponseHeader
lazy from kvorum.client.client import Client

_log = logging.getLogger("kvorum.client")
_created = attrgetter("create_revision")

type Found = tuple[KeyValue | None, ResponseHeader]
"""A waiter, if there is one, and the header of the read that looked for it."""


def key_of(name: bytes, lease_id: int) -> bytes:
    return b"%s/%x" % (name, lease_id)


@dataclass(frozen=True, slots=True)
class Queue:
    """The waiters of the lock or election `name`."""

    name: bytes
    counts_every_key: bool = False
    """Whether to skip no key, like etcd's own clients."""

    @property
    def keys(self) -> tuple[bytes, bytes]:
        """The range that has the waiters."""
        return prefix_range(self.name + b"/")

    def is_waiter(self, kv: KeyValue) -> bool:
        """Return False for a key without a lease, and for a nested lock's key on its own lease."""
        if not kv.lease:
            return self.counts_every_key
        is_nested = kv.key.endswith(b"/%x" % kv.lease, len(self.name) + 1)
        return self.counts_every_key or not is_nested

    def is_departure(self, event: Event) -> bool:
        """Return whether a key is no waiter after this event."""
        return event.type == Event.DELETE or not self.is_waiter(event.kv)

    def oldest_key_request(self) -> RangeRequest:
        """Build the request for the oldest key, which need not be a waiter."""
        return self._request(RangeRequest.ASCEND)

    async def find_first(self, client: Client, timeout_s: Timeout = None) -> Found:
        """Find the oldest waiter, which holds the lock."""
        response = await client.kv.range(self.oldest_key_request(), timeout_s=timeout_s)
        if all(map(self.is_waiter, response.kvs)):
            return next(iter(response.kvs), None), response.header
        return await self.scan_for_first(client, timeout_s)

    async def scan_for_first(self, client: Client, timeout_s: Timeout = None) -> Found:
        """Like `find_first`, if the oldest key is known to be no waiter."""
        waiters, header = await self._list_waiters(client, timeout_s)
        return min(waiters, key=_created, default=None), header

    async def wait_for_turn(self, client: Client, created: int) -> None:
        """Wait until no waiter created before revision `created` remains."""
        while True:
            kv, header = await self._find_predecessor(client, created)
            if kv is None:
                return
            if kv.key != key_of(self.name, kv.lease):  # not named like an ordinary waiter's key
                _log.warning("the lock or election %r waits for the key %r", self.name, kv.key)
            await wait_for_event(client, kv.key, self.is_departure, header)

    async def _find_predecessor(self, client: Client, created: int) -> Found:
        request = self._request(RangeRequest.DESCEND, max_create_revision=created - 1)
        response = await client.kv.range(request, timeout_s=None)
        if all(map(self.is_waiter, response.kvs)):
            return next(iter(response.kvs), None), response.header
        waiters, header = await self._list_waiters(client, timeout_s=None)
        older = (kv for kv in waiters if kv.create_revision < created)
        return max(older, key=_created, default=None), header

    async def _list_waiters(
        self, client: Client, timeout_s: Timeout
    ) -> tuple[list[KeyValue], ResponseHeader]:
        # In key order, because a member sorts the whole range for each page of any other order.
        # With the values, because `keys_only` makes etcd 3.7 leave out the leases.
        kvs, header = await read_range(client, *self.keys, timeout_s=timeout_s)
        return list(filter(self.is_waiter, kvs)), header

    def _request(self, order: RangeRequest.SortOrder, max_create_revision: int = 0) -> RangeRequest:
        key, end = self.keys
        return RangeRequest(
            key=key,
            range_end=end,
            limit=1,
            sort_order=order,
            sort_target=RangeRequest.CREATE,
            max_create_revision=max_create_revision,
        )


async def wait_for_event(
    client: Client, key: bytes, matches: Callable[[Event], bool], read: ResponseHeader
) -> None:
    """Wait for a matching event after the header `read`, or a compaction or restore hiding one."""
    with contextlib.suppress(CompactedError):
        async with watch_after(client, read, key) as watcher:
            async for response in watcher:
                if any(map(matches, response.events)):
                    return
