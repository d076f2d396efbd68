"""Keep a copy of all keys under PREFIX, like a Kubernetes informer.

    python examples/list_and_watch.py PREFIX [ENDPOINT...]

With `initial=True` a watch begins with the existing keys. If it misses events that are then
compacted, as after a long disconnect, it lists the keys again and reports the difference.
`etcd.cache(prefix)` keeps such a copy for you.
"""

import asyncio
import os
import sys

from kvorum import AsyncEtcd

ENDPOINTS = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379")


async def main(prefix: str, *endpoints: str) -> None:
    copy: dict[str, str] = {}
    async with (
        AsyncEtcd(endpoints or ENDPOINTS) as etcd,
        etcd.watch_prefix(prefix, initial=True) as events,
    ):
        print("watching", flush=True)
        async for event in events:
            if event.deleted:
                del copy[event.key]
            else:
                copy[event.key] = event.value
            print(f"revision {event.revision}:", *sorted(copy), flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
