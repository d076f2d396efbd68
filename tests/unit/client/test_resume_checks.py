"""What a cache and a watch with `initial=True` read, buffer and deliver when they resume."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from kvorum import AsyncEtcd
from kvorum.errors import NoLeaderError
from kvorum.proto.kv_pb2 import Event, KeyValue
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse, WatchResponse
from tests.support.client.fakes import Proxy, serving
from tests.support.waiting import async_wait_until
from tests.unit.client.test_watch_stream_recovery import QUICK, HistoryMember

both_breaks = pytest.mark.parametrize("cause", ["connection", "no leader"])


class StoreMember(HistoryMember):
    """Serves a history of puts. Reads at a past revision wait for `may_check`."""

    proxy: Proxy

    def __init__(self) -> None:
        super().__init__()
        self.version = "3.5.1"  # so that only events advance a watch
        self.puts = [
            KeyValue(key=b"a", value=b"first", mod_revision=3),
            KeyValue(key=b"b", value=b"second", mod_revision=4),
        ]
        self.reads: list[RangeRequest] = []
        self.may_check = asyncio.Event()
        self.may_check.set()
        self.may_list = asyncio.Event()
        self.may_list.set()

    async def _range(self, request: RangeRequest, _: object) -> RangeResponse:
        self.reads.append(request)
        if request.revision:
            await self.may_check.wait()
        elif not (request.sort_target or request.count_only):
            await self.may_list.wait()
        revision = request.revision or self.read_revision
        stored = {kv.key: kv for kv in self.puts if kv.mod_revision <= revision}
        kvs = [kv for key, kv in stored.items() if request.range_end or key == request.key]
        shown = [] if request.count_only else kvs[-request.limit :]
        return RangeResponse(header=self._header(self.read_revision), kvs=shown, count=len(kvs))

    def put(self, key: bytes, revision: int) -> None:
        """Store a key, and send its event with that revision in the header."""
        self.revision = self.read_revision = max(self.read_revision, revision)
        self.puts.append(kv := KeyValue(key=key, value=key, mod_revision=revision))
        header, watch_id = self._header(revision), self.created[-1].watch_id
        self.outgoing.put_nowait(
            WatchResponse(header=header, watch_id=watch_id, events=[Event(kv=kv)])
        )

    async def reconnect(self, cause: str) -> None:
        count = len(self.created)
        self.proxy.cut() if cause == "connection" else self.outgoing.put_nowait(NoLeaderError())
        await async_wait_until(lambda: len(self.created) > count)


@pytest.fixture
async def member() -> AsyncIterator[StoreMember]:
    member = StoreMember()
    async with serving(member), Proxy(member.endpoint) as member.proxy:
        yield member


@pytest.fixture
async def etcd(member: StoreMember) -> AsyncIterator[AsyncEtcd]:
    async with AsyncEtcd(member.proxy.endpoint, options=QUICK) as etcd:
        yield etcd


@pytest.fixture
async def watch(member: StoreMember, etcd: AsyncEtcd):
    watch = await etcd.watch_prefix("", initial=True)
    assert await values(watch, 2) == ["first", "second"]
    member.reads.clear()
    return watch


async def values(watch, count: int) -> list[str]:
    return [(await watch.poll(10)).value for _ in range(count)]


async def buffer(member: StoreMember, watch, key: bytes, revision: int) -> None:
    member.put(key, revision)
    await async_wait_until(lambda: watch._watcher.next_revision > revision)


@pytest.mark.parametrize("revision", [50, 40], ids=["current", "lagging"])
async def test_reconnect_without_a_change_reads_one_value(member, watch, revision: int) -> None:
    member.revision, reading = revision, asyncio.create_task(values(watch, 1))
    await member.reconnect("connection")
    await async_wait_until(lambda: any(not read.count_only for read in member.reads))
    member.put(b"c", 51)
    assert [(one.key, one.range_end) for one in member.reads if not one.count_only] == [(b"b", b"")]
    assert await reading == ["c"]
    assert watch._feed._source.lists_count == 1


@both_breaks
async def test_unread_watch_buffers_and_waits_for_its_checks(member, watch, cause: str) -> None:
    member.may_check.clear()
    await buffer(member, watch, b"c", 51)
    for key, revision in ((b"d", 52), (b"e", 53)):
        await member.reconnect(cause)
        await buffer(member, watch, key, revision)
    assert await values(watch, 1) == ["c"]
    assert await watch.poll(0) is None
    member.may_check.set()
    assert await values(watch, 2) == ["d", "e"]
    assert {read.revision for read in member.reads} == {51, 52}


async def test_failed_check_drops_only_the_events_after_the_reconnect(member, watch) -> None:
    member.may_check.clear()
    await buffer(member, watch, b"c", 51)
    member.puts[-1].value = b"restored"
    await member.reconnect("connection")
    await buffer(member, watch, b"d", 52)
    member.may_check.set()
    await async_wait_until(lambda: watch._watcher.is_done)
    assert await values(watch, 3) == ["c", "restored", "d"]


@both_breaks
@pytest.mark.parametrize("field", ["cluster_id", "term"])
async def test_restore_causes_a_list_although_the_check_would_pass(
    member, watch, field: str, cause: str
) -> None:
    reading = asyncio.create_task(values(watch, 1))
    member.puts[0].value = b"restored"
    setattr(member, field, 2)
    await member.reconnect(cause)
    assert await reading == ["restored"]


async def test_sync_waits_for_the_list_of_another_cluster(member, etcd) -> None:
    async with etcd.cache("") as cache:
        await async_wait_until(lambda: member.created)
        member.puts[0].value, member.cluster_id = b"restored", 2
        with pytest.raises(TimeoutError):
            await cache.sync(timeout_s=0.1)
        member.may_list.clear()
        member.reads.clear()
        member.proxy.cut()
        await async_wait_until(lambda: any(not read.sort_target for read in member.reads))
        with pytest.raises(TimeoutError):  # also once the watch has noticed
            await cache.sync(timeout_s=0.1)
        member.may_list.set()
        await cache.sync()
        assert cache["a"] == "restored"


async def test_plain_watcher_on_the_same_stream_fails_without_a_leader(member, etcd, watch) -> None:
    async with etcd.client.watch(b"a", require_leader=True) as plain:
        await member.reconnect("no leader")
        with pytest.raises(NoLeaderError):
            await anext(plain)
    member.put(b"c", 51)
    assert await values(watch, 1) == ["c"]


@pytest.mark.parametrize("initial", [False, True])
async def test_event_header_below_that_of_created_is_no_restore(member, etcd, initial) -> None:
    member.puts.clear()
    watch = await etcd.watch_prefix("", initial=initial)
    watcher = watch._watcher
    member.revision = member.read_revision = 900
    for revision in (60, 70):
        await member.reconnect("connection")
        member.put(b"c", revision)
        assert (await watch.poll(10)).revision == revision
    assert (watch._watcher, member.created[-1].start_revision) == (watcher, 61)
