from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

import pytest

from kvorum import AsyncEtcd, Etcd
from tests.support.cluster import start_member
from tests.support.servers import start_server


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


@pytest.fixture(scope="package", params=["kvorum", "stock3.6"])
def any_endpoint(request: pytest.FixtureRequest, endpoint: str) -> Iterator[str]:
    if request.param == "kvorum":
        yield endpoint
        return
    with start_member(request.param, "--unsafe-no-fsync") as server:
        yield server.client_url


@pytest.fixture
def any_etcd(any_endpoint: str) -> Iterator[Etcd]:
    """Like `etcd`, on Kvorum and on stock etcd."""
    with Etcd(any_endpoint, timeout_s=30) as etcd:
        etcd.delete_prefix("")
        yield etcd
