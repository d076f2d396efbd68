"""The proxy's cache of Range responses."""

import asyncio
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.proto.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from kvorum.proxy import cache as cache_module
from kvorum.proxy.cache import PendingRead, RangeCache, interval
from kvorum.proxy.connections import Caller
from kvorum.proxy.kv import CachedKeys

KV = "/etcdserverpb.KV"
NOBODY = Caller(None, has_token=False, requires_leader=False)  # type: ignore[arg-type]


class Member:
    """Answers ranges with what it has, when the answer may go."""

    def __init__(self) -> None:
        self.has = b"old"
        self.answers = asyncio.Event()
        self.keys = CachedKeys(
            {
                f"{KV}/Range": self._range,
                **dict.fromkeys((f"{KV}/{name}" for name in WRITES), self._write),
            },
            RangeCache(),
        ).methods()

    async def _range(self, *_: Any) -> bytes:
        found = self.has
        await self.answers.wait()
        return found

    async def _write(self, *_: Any) -> bytes:
        self.has = b"new"
        return b""

    async def ask(self, name: str, request: Any) -> bytes:
        return await self.keys[f"{KV}/{name}"](NOBODY, request, request.SerializeToString())


WRITES = {
    "Put": PutRequest(key=b"k"),
    "DeleteRange": DeleteRangeRequest(key=b"a", range_end=b"z"),
    "Txn": TxnRequest(failure=[RequestOp(request_put=PutRequest(key=b"k"))]),
    "Compact": PutRequest(),
}


@pytest.mark.parametrize("write", WRITES)
async def test_response_overtaken_by_write_is_not_cached(write: str) -> None:
    member, request = Member(), RangeRequest(key=b"k", serializable=True)
    reading = asyncio.create_task(member.ask("Range", request))
    await asyncio.sleep(0)
    await member.ask(write, WRITES[write])
    member.answers.set()
    assert await reading == b"old"
    assert await member.ask("Range", request) == b"new"


async def test_response_stays_cached_across_unrelated_writes() -> None:
    member, request = Member(), RangeRequest(key=b"k", serializable=True)
    reading = asyncio.create_task(member.ask("Range", request))
    await asyncio.sleep(0)
    await member.ask("Put", PutRequest(key=b"l"))
    member.answers.set()
    assert await reading == await member.ask("Range", request) == b"old"


def add(cache: RangeCache, key: bytes) -> None:
    asked = cache.begin_read(key, b"")
    cache.add(RangeRequest(key=key).SerializeToString(), asked, b"short")
    cache.end_read(asked)


def test_cache_counts_requests_and_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache_module, "BYTES_MAX", 10_000)
    monkeypatch.setattr(cache_module, "monotonic_s", lambda: 0.0)
    cache = RangeCache()
    for number in range(20):
        add(cache, bytes([number]) * 1_000)
    assert len(cache) == 3  # each has the request, the key and the end of the key's range


def test_cache_drops_expired_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    cache = RangeCache()
    for number in range(5):
        monkeypatch.setattr(cache_module, "monotonic_s", lambda now_s=2.0 * number: now_s)
        add(cache, bytes([number]))
    assert len(cache) == 1


KEYS = st.sampled_from([b"\0", b"a", b"a\0", b"b", b"\xff", b"\xff" * 9, b"\xff" * 10])
RANGES = st.tuples(KEYS, KEYS | st.just(b""))


@given(st.lists(RANGES, max_size=12), st.lists(RANGES, max_size=3))
def test_write_invalidates_exactly_the_reads_that_it_overlaps(
    reads: list[tuple[bytes, bytes]], writes: list[tuple[bytes, bytes]]
) -> None:
    cache, pending = RangeCache(), {}
    with patch.object(cache_module, "monotonic_s", lambda: 0.0):
        for read in reads:
            pending[read] = cache.begin_read(*read)
            cache.add(repr(read).encode(), pending[read], b"response")
        for write in writes:
            cache.forget(*write)
        for read in reads:
            is_stale = any(pending[read].overlaps(*interval(*write)) for write in writes)
            assert cache.get(repr(read).encode()) == (None if is_stale else b"response")


def test_write_tests_only_the_reads_near_its_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache_module, "monotonic_s", lambda: 0.0)
    cache = RangeCache()
    for number in range(500):
        add(cache, b"%03d" % number)
    with patch.object(
        PendingRead, "overlaps", autospec=True, side_effect=PendingRead.overlaps
    ) as f:
        cache.forget(b"250")
    assert (f.call_count, len(cache)) == (1, 499)
