"""Certificates and the CA are replaced under load, and no request fails.

KVORUM_ROTATIONS sets how often (default 3; `make soak` sets 50).
"""

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from kvorum.client import Client
from kvorum.client.calls.transport import Failure
from kvorum.ops.local.cluster import LocalCluster
from kvorum.tls.pem import read_certs
from kvorum.tls.rotation import Rotation
from tests.support.servers import free_port

ROUNDS = int(os.environ.get("KVORUM_ROTATIONS", "3"))
WRITERS = 10
WRITES_BETWEEN = 100
"""Between two steps, so that everybody has the files of the first."""
STEP_S_MAX = 60


STEPS: tuple[Callable[[Rotation], object], ...] = (
    lambda rotation: rotation.trust(days=1),
    lambda rotation: rotation.renew([]),
    lambda rotation: rotation.finish(),
)


class Load:
    """Writers that never stop. Every other one connects anew for each write."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self.done = 0
        self.failures: list[Failure] = []
        """Also those that the client library makes good."""
        self._awaited = 0
        self._reached = asyncio.Event()

    async def writes(self, count: int) -> None:
        """Return when so many more writes are done."""
        self._awaited = self.done + count
        self._reached.clear()
        await asyncio.wait_for(self._reached.wait(), STEP_S_MAX)

    def _count(self) -> None:
        self.done += 1
        if self.done >= self._awaited:
            self._reached.set()

    def client(self) -> Client:
        return Client(
            self._cluster.endpoints,
            tls=self._cluster.certificates.client_options(),
            on_failure=self.failures.append,
        )

    async def stay(self, key: bytes) -> None:
        async with self.client() as client:
            while True:
                await client.kv.put(key)
                self._count()

    async def come_and_go(self, key: bytes) -> None:
        while True:
            async with self.client() as client:
                await client.kv.put(key)
                self._count()


@asynccontextmanager
async def under_load(cluster: LocalCluster) -> AsyncIterator[Load]:
    load = Load(cluster)
    async with asyncio.TaskGroup() as group:  # a writer that fails ends the block
        tasks = [
            group.create_task((load.come_and_go, load.stay)[number % 2](b"k%d" % number))
            for number in range(WRITERS)
        ]
        yield load
        for task in tasks:
            task.cancel()


@pytest.mark.extended
async def test_ca_replacement_under_load_fails_no_request(tmp_path: Path) -> None:
    ports = [free_port() for _ in range(6)]
    cluster = LocalCluster(tmp_path, client_ports=ports[:3], peer_ports=ports[3:], secured=True)
    await asyncio.to_thread(cluster.start)
    try:
        first = read_certs(tmp_path / "pki" / "ca.crt")
        async with under_load(cluster) as load:
            for step in STEPS * ROUNDS:
                await asyncio.to_thread(step, Rotation(tmp_path / "pki"))
                await load.writes(WRITES_BETWEEN)
        assert load.failures == []
        (last,) = read_certs(tmp_path / "pki" / "ca.crt")
        assert last not in first
        # Members speak with each other by the new certificates too.
        await asyncio.to_thread(cluster.restart, 2)
    finally:
        await asyncio.to_thread(cluster.stop)
