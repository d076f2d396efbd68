"""The service of service.py, for asyncio.

    python examples/async_service.py NAME [ENDPOINT...]

Start it several times with different names, and stop or kill the members and the services.
"""

import asyncio
import os
import signal
import sys
import time
from contextlib import suppress

from kvorum import AsyncEtcd, AsyncHold

ENDPOINTS = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379")


async def main(name: str, *endpoints: str) -> None:
    async def lead(hold: AsyncHold) -> None:
        print(name, "leads", flush=True)
        while not await hold.wait_lost(timeout_s=float(settings.get("settings/interval", "1"))):
            await etcd.put("last-run", f"{name} at {time.ctime()}", guard=hold, timeout_s=2)
        # The guard still passes after a stop.
        await etcd.put("last-run", f"{name} has handed over", guard=hold, timeout_s=2)

    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    loop.add_signal_handler(signal.SIGTERM, task.cancel)  # ends the wait for etcd
    print(name, "starts", flush=True)
    async with (
        AsyncEtcd(endpoints or ENDPOINTS, namespace="shop/") as etcd,
        etcd.cache("settings/", timeout_s=None) as settings,
        etcd.register(f"servers/{name}", "serving", timeout_s=None) as registration,
    ):
        election = etcd.election("scheduler", name, ttl_s=10)
        loop.add_signal_handler(signal.SIGTERM, election.stop)
        await election.run(lead)
        await registration.update("draining")
        print(name, "drains", flush=True)  # a server would now finish its open requests


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    with suppress(asyncio.CancelledError):
        asyncio.run(main(*sys.argv[1:]))
