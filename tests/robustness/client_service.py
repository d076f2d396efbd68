"""A service with a registration, a candidacy and a cache: `client_service.py NAME ENDPOINTS TTL`.

The name `blocking` uses `Etcd`, and any other `AsyncEtcd`. It publishes what it sees under
`status/`, and exits if it could write as the leader after a later leader has. SIGTERM stops it.
"""

import asyncio
import signal
import sys
import threading
import time
from contextlib import suppress
from typing import Any

from kvorum import AsyncEtcd, Etcd, TransientError
from kvorum.facade import recovery

NAME, ENDPOINTS = sys.argv[1:3]
TTL_S = int(sys.argv[3])
STEP_S = 0.1
recovery.PAUSE_S_MAX = 1.0  # the disturbances follow each other at once
stopping = threading.Event()


def write_as_leader(etcd: Any, hold: Any, flags: Any) -> Any:
    """Succeeds if a later leader has written. Only the guard stops a deposed one."""
    t, token = etcd.transactions, f"{hold.token:020}"
    writes = [t.put("token", token), t.put("leader", flags.get("flags/probe", ""))]
    # Stock drops a write that it has forwarded to a killed leader, and lets it time out.
    return etcd.transaction([t.value("token") > token], [], writes, guard=hold, timeout_s=2)


def publish(etcd: Any, registration: Any, flags: Any) -> Any:
    return etcd.put(f"status/{NAME}", f"{flags.get('flags/probe')} {registration.is_registered}")


def stop_on_sigterm(election: Any) -> Any:
    signal.signal(signal.SIGTERM, lambda *_: (stopping.set(), election.stop()))
    return election


def serve_blocking() -> None:
    def lead(hold: Any) -> None:
        while not write_as_leader(etcd, hold, flags):
            if stopping.is_set():
                return
            time.sleep(STEP_S)
        sys.exit("a deposed leader has written")

    def report() -> None:
        while not stopping.is_set():
            with suppress(TransientError):
                publish(etcd, registration, flags)
            time.sleep(STEP_S)

    with Etcd(ENDPOINTS) as etcd:
        registration = etcd.register(f"services/{NAME}", NAME, ttl_s=TTL_S, timeout_s=None)
        flags = etcd.cache("flags/", timeout_s=None)
        election = stop_on_sigterm(etcd.election("election", NAME, ttl_s=TTL_S))
        (reporter := threading.Thread(target=report, daemon=True)).start()
        election.run(lead)
        reporter.join()


async def serve() -> None:
    async def lead(hold: Any) -> None:
        while not await write_as_leader(etcd, hold, flags):
            if stopping.is_set():
                return
            await asyncio.sleep(STEP_S)
        sys.exit("a deposed leader has written")

    async def report() -> None:
        while not stopping.is_set():
            with suppress(TransientError):
                await publish(etcd, registration, flags)
            await asyncio.sleep(STEP_S)

    async with AsyncEtcd(ENDPOINTS) as etcd:
        registration = await etcd.register(f"services/{NAME}", NAME, ttl_s=TTL_S, timeout_s=None)
        flags = await etcd.cache("flags/", timeout_s=None)
        election = stop_on_sigterm(etcd.election("election", NAME, ttl_s=TTL_S))
        await asyncio.gather(election.run(lead), report())


serve_blocking() if NAME == "blocking" else asyncio.run(serve())
