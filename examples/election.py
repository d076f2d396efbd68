"""Elect one leader among several processes.

    python examples/election.py NAME [ENDPOINT...]

Start it several times with different names. Kill the leader, even with `kill -9`: another process
takes over when the lease expires.
"""

from __future__ import annotations

import asyncio
import os
import sys

from kvorum.client import Client, Session

ENDPOINTS = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379")
TTL_S = 5
"""The longest failover after a leader dies without resigning."""


async def work(name: str) -> None:
    """Do the leader's work."""
    print(name, "leads", flush=True)
    await asyncio.Event().wait()


async def lead(session: Session, name: str) -> None:
    """Campaign, then work until the session expires."""
    await session.election(b"elections/workers").campaign(name.encode())
    working = asyncio.create_task(work(name))
    expired = asyncio.create_task(session.wait_done())
    try:
        await asyncio.wait({working, expired}, return_when=asyncio.FIRST_COMPLETED)
        if working.done():
            await working  # re-raises its exception
    finally:
        working.cancel()
        expired.cancel()


async def main(name: str, *endpoints: str) -> None:
    async with Client(endpoints or ENDPOINTS) as client:
        await client.cluster.member_list()  # fails within seconds if no member responds
        while True:
            async with client.session(ttl_s=TTL_S) as session:
                await lead(session, name)
            print(name, "leads no more", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
