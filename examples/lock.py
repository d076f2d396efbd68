"""Increment the key `counter` ROUNDS times under a distributed lock.

    python examples/lock.py ROUNDS [ENDPOINT...]

Run several at once: no increment is lost.

A paused holder can lose the lock when its lease expires. So each write is fenced by a transaction
that checks that the lock is still held.
"""

from __future__ import annotations

import asyncio
import os
import sys

from kvorum.client import Client, Mutex, compare_create, op_put

ENDPOINTS = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379")
KEY = b"counter"


async def count_one(client: Client, lock: Mutex) -> None:
    kvs = (await client.kv.get(KEY)).kvs
    number = int(kvs[0].value) if kvs else 0
    held = compare_create(lock.key, "=", lock.created)
    response = await client.kv.txn().when(held).then(op_put(KEY, b"%d" % (number + 1))).commit()
    if not response.succeeded:
        raise SystemExit("the lock was lost; nothing was written")


async def main(rounds: str, *endpoints: str) -> None:
    async with Client(endpoints or ENDPOINTS) as client:
        await client.cluster.member_list()  # fails within seconds if no member responds
        async with client.session(ttl_s=10) as session:
            for _ in range(int(rounds)):
                async with session.lock(b"locks/counter") as lock:
                    await count_one(client, lock)
    print("done", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
