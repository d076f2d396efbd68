from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager

import pytest

from kvorum import AsyncEtcd, Etcd
from tests.support.cluster import start_member
from tests.support.servers import start_server


@pytest.fixture(scope="package")
def endpoint() -> Iterator[str]:
    with start_server(extra_flags=["--unsafe-no-fsync"]) as server:
        yield server.client_url


@pytest.fixture
def namespace() -> str:
    """That of the clients below. `test_facade_namespace.py` overrides it."""
    return ""


@pytest.fixture
def etcd(endpoint: str, namespace: str) -> Iterator[Etcd]:
    with emptied(endpoint, namespace) as etcd:
        yield etcd


@pytest.fixture
async def client(etcd: Etcd, endpoint: str, namespace: str) -> AsyncIterator[AsyncEtcd]:
    async with AsyncEtcd(endpoint, timeout_s=30, namespace=namespace) as client:
        yield client


@contextmanager
def emptied(endpoint: str, namespace: str) -> Iterator[Etcd]:
    """Yield a client without keys. Those just outside its namespace must stay untouched."""
    with (
        Etcd(endpoint, timeout_s=30) as whole,
        Etcd(endpoint, timeout_s=30, namespace=namespace) as etcd,
    ):
        (whole if namespace else etcd).delete_prefix("")
        if not namespace:
            yield etcd
            return
        after = namespace[:-1] + chr(ord(namespace[-1]) + 1)
        neighbors = ["\0", "a", "k/1", namespace[:-1], namespace, after]
        for key in neighbors:
            whole.put(key, "outside")
        before = whole.get_entries("")
        yield etcd
        entries = whole.get_entries("")
        assert [
            e for e in entries if e.key == namespace or not e.key.startswith(namespace)
        ] == before


@pytest.fixture(scope="package", params=["kvorum", "stock3.6"])
def any_endpoint(request: pytest.FixtureRequest, endpoint: str) -> Iterator[str]:
    if request.param == "kvorum":
        yield endpoint
        return
    with start_member(request.param, "--unsafe-no-fsync") as server:
        yield server.client_url


@pytest.fixture
def any_etcd(any_endpoint: str, namespace: str) -> Iterator[Etcd]:
    """Like `etcd`, on Kvorum and on stock etcd."""
    with emptied(any_endpoint, namespace) as etcd:
        yield etcd
