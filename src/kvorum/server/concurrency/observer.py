"""v3election.Observe: streams the leader and each value that it proclaims.

It uses one watch at a time: on the leader's key, or on the election's prefix while there is no
leader. A short-lived leader may be skipped; the current one is always reported.
"""

from collections.abc import AsyncGenerator

from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.rpc_pb2 import ResponseHeader
from kvorum.proto.wire import delimited
from kvorum.server.concurrency.election import KV_TAG
from kvorum.server.concurrency.interface import (
    ConcurrencyClient,
    first_created,
    header_field,
    prefix_end,
    prefix_of,
)
from kvorum.server.concurrency.watch_reader import WatchReader


async def observe(server: ConcurrencyClient, name: bytes) -> AsyncGenerator[bytes]:
    """Yield encoded LeaderResponses until closed (`aclosing`).

    Raises:
        WireError: a read failed.
    """
    prefix = prefix_of(name)
    while True:
        oldest = await first_created(server, prefix)
        if oldest.kvs:
            header, kv = oldest.header, oldest.kvs[0]
        else:
            first = await _first_put(server, prefix, oldest.header.revision + 1)
            if first is None:
                continue
            header, kv = first
            header.revision = kv.mod_revision
        yield _response(header, kv)
        reader = WatchReader(server, kv.key, range_end=b"", start_revision=header.revision + 1)
        try:
            deleted = False
            while not deleted:
                response = await reader.next()
                deleted = response.canceled  # compacted, or no longer permitted: read again
                for event in response.events:
                    if event.type == Event.DELETE:
                        deleted = True
                        break
                    yield _response(response.header, event.kv)
        finally:
            reader.close()


async def _first_put(
    server: ConcurrencyClient, prefix: bytes, start_revision: int
) -> tuple[ResponseHeader, KeyValue] | None:
    """Wait for the first put under `prefix`. Returns None if the watch was cancelled."""
    reader = WatchReader(server, prefix, prefix_end(prefix), start_revision)
    try:
        while True:
            response = await reader.next()
            if response.canceled:
                return None
            for event in response.events:
                if event.type == Event.PUT:
                    return response.header, event.kv
    finally:
        reader.close()


def _response(header: ResponseHeader, kv: KeyValue) -> bytes:
    return header_field(header) + delimited(KV_TAG, kv.SerializeToString())
