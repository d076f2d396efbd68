"""Print every change under PREFIX, across member failures.

    python examples/watch.py PREFIX [ENDPOINT...]

The client resumes the watch on another member, and delivers each event once and in order. The
program fails if events were compacted during a disconnect; `list_and_watch.py` handles that.
"""

from __future__ import annotations

import asyncio
import os
import sys

from kvorum.client import Client, prefix_range
from kvorum.errors import NoLeaderError
from kvorum.proto.kv_pb2 import Event

ENDPOINTS = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379")
RETRY_S = 0.5


def show(event: Event) -> None:
    if event.type == Event.DELETE:
        print("delete", event.kv.key.decode(), flush=True)
    else:
        print("put", event.kv.key.decode(), event.kv.value.decode(), flush=True)


async def follow(client: Client, prefix: bytes) -> None:
    next_revision = 0  # from now on
    while True:
        # A partitioned member sees no changes. With `require_leader` it reports an error instead.
        watch = client.watch(
            *prefix_range(prefix), start_revision=next_revision, require_leader=True
        )
        async with watch as watcher:
            try:
                await watcher.wait_created()
                print("watching", flush=True)
                async for response in watcher:
                    for event in response.events:
                        show(event)
            except NoLeaderError:
                next_revision = watcher.next_revision
                print("no leader: trying again", flush=True)
                await asyncio.sleep(RETRY_S)


async def main(prefix: str, *endpoints: str) -> None:
    async with Client(endpoints or ENDPOINTS) as client:
        await client.cluster.member_list()  # fails within seconds if no member responds
        await follow(client, prefix.encode())


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
