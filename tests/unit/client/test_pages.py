"""The cost of a paged list, on a model of stock etcd that counts the keys it walks over."""

import random
from bisect import bisect_left
from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.client import ClientOptions, DeadlineExceededError, pages
from kvorum.client.pages import Pages
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import RangeResponse, ResponseHeader
from tests.support.seeds import seeds


class Store:
    def __init__(self, count: int, limit_max: float) -> None:
        self.keys = [b"%08d" % number for number in range(count)]
        self.walked_count, self._limit_max = 0, limit_max

    async def get(self, key: bytes, _: bytes, *, limit: int, revision: int, **__: Any) -> Any:
        assert revision == (7 if self.walked_count else 0)
        if limit > self._limit_max:
            raise DeadlineExceededError
        rest = self.keys[bisect_left(self.keys, key) :]
        self.walked_count += len(rest)
        kvs = [KeyValue(key=key) for key in rest[:limit]]
        return RangeResponse(header=ResponseHeader(revision=7), kvs=kvs, more=len(rest) > limit)

    async def read(self) -> list[bytes]:
        client: Any = SimpleNamespace(kv=self, transport=SimpleNamespace(options=ClientOptions()))
        reader, keys = Pages(client, b"0", b"1", 0, None), []
        while not reader.is_done:
            keys += [kv.key for kv in (await reader.read()).kvs]
        return keys


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pages, "PAGE_KEYS", 10)


async def test_200_first_pages_of_keys_cost_at_most_five_walks() -> None:
    for seed in seeds(10):
        store = Store(random.Random(seed).randint(0, 2000), float("inf"))
        assert await store.read() == store.keys
        assert store.walked_count <= 5 * len(store.keys)


async def test_page_that_takes_too_long_is_read_in_smaller_ones() -> None:
    store = Store(500, 50)
    assert await store.read() == store.keys
    with pytest.raises(DeadlineExceededError):
        await Store(500, 9).read()
