"""Cache all keys under PREFIX, like a Kubernetes informer.

    python examples/list_and_watch.py PREFIX [ENDPOINT...]

List the keys at one revision, then watch from the next, so that no event is missed. If that
revision has been compacted, as after a long disconnect, list again.
"""

from __future__ import annotations

import asyncio
import os
import sys

from kvorum.client import Client, Mirror
from kvorum.errors import CompactedError
from kvorum.proto.kv_pb2 import Event

ENDPOINTS = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379")


async def keep(client: Client, prefix: bytes, copy: dict[bytes, bytes]) -> None:
    """Fill `copy`, and keep it current until the watch fails with `CompactedError`."""
    mirror = Mirror(client, prefix)
    copy.clear()
    async for page in mirror.pages():
        copy.update((kv.key, kv.value) for kv in page)
    print(f"listed {len(copy)} keys", flush=True)
    async with mirror.changes() as watcher:
        async for response in watcher:
            for event in response.events:
                if event.type == Event.DELETE:
                    copy.pop(event.kv.key, None)
                else:
                    copy[event.kv.key] = event.kv.value
            print(f"revision {response.header.revision}: {len(copy)} keys", flush=True)


async def main(prefix: str, *endpoints: str) -> None:
    copy: dict[bytes, bytes] = {}
    async with Client(endpoints or ENDPOINTS) as client:
        await client.cluster.member_list()  # fails within seconds if no member responds
        while True:
            try:
                await keep(client, prefix.encode(), copy)
            except CompactedError:
                print("compacted: listing again", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
