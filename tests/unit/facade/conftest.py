from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

import pytest

from kvorum import AsyncEtcd, Etcd
from tests.servers import start_server


@pytest.fixture(scope="package")
def endpoint() -> Iterator[str]:
    with start_server(extra_flags=["--unsafe-no-fsync"]) as server:
        yield server.client_url


@pytest.fixture
def etcd(endpoint: str) -> Iterator[Etcd]:
    with Etcd(endpoint, timeout_s=30) as etcd:
        etcd.delete_prefix("")
        yield etcd


@pytest.fixture
async def client(etcd: Etcd, endpoint: str) -> AsyncIterator[AsyncEtcd]:
    async with AsyncEtcd(endpoint, timeout_s=30) as client:
        yield client
