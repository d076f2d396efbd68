"""Watches that meet compactions, stale tokens, restores and members without a leader."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest

from kvorum import AsyncEtcd
from kvorum.client import (
    Change,
    Client,
    ClientOptions,
    ClusterRestoredError,
    Mirror,
    PrefixCache,
)
from kvorum.client.calls import retry
from kvorum.client.calls.methods import RANGE, STATUS, WATCH
from kvorum.client.watch_progress import is_reliable_version
from kvorum.embed import Member
from kvorum.errors import NoLeaderError, PermissionDeniedError
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import (
    RangeRequest,
    RangeResponse,
    ResponseHeader,
    StatusResponse,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from tests.support.client.fakes import Proxy, client_of, fail, serving
from tests.support.servers import Server, free_port, start_server
from tests.support.users import ann, member_with_users, next_value
from tests.support.waiting import async_wait_until
from tests.unit.client.conftest import Clock
from tests.unit.client.watch_member import WatchMember, revisions
from tests.unit.embed.test_member import config_of

QUICK = ClientOptions(timeout_s=20, watch_progress_interval_s=0.02, retry_delay_s_max=0.02)


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with start_server() as started:
        yield started


class HistoryMember(WatchMember):
    """Has a cluster ID, a version, and linearizable reads that may be ahead of its watches."""

    def __init__(self) -> None:
        super().__init__()
        self.cluster_id, self.term, self.version = 1, 5, "3.6.0"
        self.revision = self.read_revision = 50
        self.has_leader = True
        self.unary = {RANGE.path: self._range, STATUS.path: self._status}

    async def _range(self, *_: object) -> RangeResponse:
        return RangeResponse(header=self._header(self.read_revision))

    async def _status(self, *_: object) -> StatusResponse:
        return StatusResponse(version=self.version)

    def _header(self, revision: int) -> ResponseHeader:
        return ResponseHeader(cluster_id=self.cluster_id, raft_term=self.term, revision=revision)

    def _answer(self, request: WatchRequest) -> WatchResponse | None:
        response = super()._answer(request)
        response.header.CopyFrom(self._header(self.revision))
        return response

    async def watch(self, requests: Any, context: Any) -> AsyncIterator[WatchResponse]:
        if not self.has_leader and "hasleader" in self.metadata[-1]:
            await fail(context, NoLeaderError())
        async for response in super().watch(requests, context):
            yield response


async def test_idle_watch_resumes_after_a_compaction(server: Server) -> None:
    async with (
        Proxy(server.target) as proxy,
        Client(server.target, options=QUICK) as other,
        Client(proxy.endpoint, options=QUICK) as client,
        client.watch(b"idle") as watcher,
    ):
        for _ in range(3):
            revision = (await other.kv.put(b"elsewhere")).header.revision
        await async_wait_until(lambda: watcher.next_revision > revision)
        assert watcher.backlog == (0, 0)
        await other.kv.compact(revision)
        proxy.cut()
        await other.kv.put(b"idle", b"1")
        assert await next_value(watcher) == b"1"
        watcher.request_progress()
        assert (await anext(watcher)).header.revision == revision + 1


async def test_progress_of_an_old_member_is_not_trusted() -> None:
    versions = ("3.3.27", "3.4.30", "3.5.12", "", "3.4.31", "3.5.13", "3.6.0-rc.1", "4.0.0")
    assert [is_reliable_version(one) for one in versions] == [False] * 4 + [True] * 4
    member = HistoryMember()
    member.version = "3.5.12"
    async with client_of(member, options=QUICK) as client:
        watcher = client.watch(b"k", start_revision=5)
        await async_wait_until(lambda: watcher.stream._progress.is_reliable is False)
        watcher.request_progress()
        assert (await anext(watcher)).header.revision == 50
        assert watcher.next_revision == 5


async def test_progress_that_predates_a_watch_does_not_advance_it() -> None:
    member = HistoryMember()
    async with client_of(member) as client, client.watch(b"a") as first:
        first.stream._progress.is_reliable = True
        first.stream._progress.requests_count += 1  # its response is late
        async with client.watch(b"k", start_revision=5) as second:
            first.stream._progress.is_shown = True
            member.outgoing.put_nowait(member._answer(WatchRequest()) or WatchResponse())
            assert (await anext(second)).header.revision == 4
            member.send(second.watch_id, 4, 6)
            assert revisions(await anext(second)) == [6]


@pytest.mark.parametrize(
    "reason",
    [
        "rpc error: code = Unavailable desc = error reading from server: connection reset by peer",
        "etcdserver: request timed out",
    ],
)
async def test_watch_is_retried_if_a_proxy_cannot_reach_its_member(reason: str) -> None:
    member = HistoryMember()
    member.refusal = WatchResponse(watch_id=-1, created=True, canceled=True, cancel_reason=reason)
    async with client_of(member, options=QUICK) as client:
        watcher = client.watch(b"k", start_revision=5)
        await async_wait_until(lambda: len(member.created) > 1 or watcher.is_done)
        member.refusal = None
        await watcher.wait_created()
        member.send(watcher.watch_id, 6)
        assert revisions(await anext(watcher)) == [6]


async def test_new_token_leaves_running_watches_and_mirror_stays_in_its_prefix() -> None:
    async with member_with_users("kvorum") as (server, root), ann(server) as client:
        watchers = []
        for _ in range(3):
            watchers.append(client.watch(b"a1"))
            await watchers[-1].wait_created()
            for _ in range(3):
                revision = (await root.kv.put(b"b")).header.revision
            await root.kv.compact(revision)
            await root.auth.user_change_password("ann", "pw")  # invalidates the token
        await client.kv.put(b"a1", b"1")
        assert [await next_value(watcher) for watcher in watchers] == [b"1"] * 3
        assert [kv.key async for page in Mirror(client, b"a").pages() for kv in page] == [b"a1"]
        with pytest.raises(PermissionDeniedError):
            await PrefixCache(client, b"b").start()


async def test_watch_moves_to_a_member_with_a_leader() -> None:
    one, other = HistoryMember(), HistoryMember()
    one.has_leader = other.has_leader = False
    async with (
        client_of(one, other, options=QUICK) as client,
        client.watch(b"k") as watcher,  # served although nobody has a leader
    ):
        other.has_leader = True
        await async_wait_until(lambda: bool(other.created) and watcher.stream._is_healthy)
        assert one.metadata[0]["hasleader"] == "true"
        assert other.calls[0] == WATCH.path
        other.send(watcher.watch_id, 51)
        assert revisions(await anext(watcher)) == [51]
        one.has_leader, one.revision, count = True, 51, len(one.created)
        other.outgoing.put_nowait(NoLeaderError())
        await async_wait_until(lambda: len(one.created) > count)
        assert one.created[-1].start_revision == 52


@pytest.mark.parametrize(
    ("changes", "is_restored"),
    [
        ({"revision": 40}, False),
        ({"revision": 40, "read_revision": 49}, True),
        ({"term": 2}, True),
        ({"cluster_id": 2}, True),
    ],
)
async def test_restore_is_distinguished_from_lag(
    changes: dict[str, int], is_restored: bool
) -> None:
    member = HistoryMember()
    async with (
        serving(member),
        Proxy(member.endpoint) as proxy,
        Client(proxy.endpoint) as client,
        client.watch(b"k") as watcher,
    ):
        first = watcher.first_response
        vars(member).update(changes)
        proxy.cut()
        await async_wait_until(lambda: watcher.first_response is not first)
        member.send(watcher.watch_id, 51)
        if is_restored:
            with pytest.raises(ClusterRestoredError):
                await anext(watcher)
        else:
            assert revisions(await anext(watcher)) == [51]


@pytest.mark.parametrize("writes_count", [1, 9], ids=["behind", "overtaken"])
async def test_cache_follows_a_restore(tmp_path: Path, writes_count: int) -> None:
    urls = (f"http://127.0.0.1:{free_port()}",)
    old, new = (
        config_of(tmp_path / n, listen_client_urls=urls, unsafe_no_fsync=True) for n in "ab"
    )
    async with Member(old), Client(urls, options=QUICK) as writer:
        await writer.kv.put(b"p/kept", b"1")
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    seen: list[list[Change]] = []
    async with (
        Proxy(urls[0].removeprefix("http://")) as proxy,
        Client(proxy.endpoint, options=QUICK) as client,
        Client(urls, options=QUICK) as writer,
        Member(old) as member,
        PrefixCache(client, b"p/", on_change=seen.append) as cache,
    ):
        for _ in range(3):
            await writer.kv.put(b"p/lost", b"1")
        await cache.sync()
        assert list(cache) == [b"p/kept", b"p/lost"]
        proxy.refuse = True
        proxy.cut()
        await member.stop()
        async with Member(new), Client(urls, options=QUICK) as restored:
            await restored.kv.put(b"p/new", b"1")
            for _ in range(writes_count - 1):
                await restored.kv.put(b"elsewhere")
            proxy.refuse = False
            await cache.sync()
            assert list(cache) == [b"p/kept", b"p/new"]
    assert [(one.key, one.new is None) for one in seen[-1]] == [
        (b"p/lost", True),
        (b"p/new", False),
    ]


@pytest.mark.parametrize("is_created", [True, False])
@pytest.mark.parametrize("revision", [2, 4], ids=["older than another key", "same revision"])
async def test_lists_notice_a_restored_value(revision: int, is_created: bool) -> None:
    async def read(request: RangeRequest, _: object) -> RangeResponse:
        shown = [kv for kv in kvs if request.range_end or kv.key == request.key]
        return RangeResponse(header=member._header(50), kvs=shown, count=2)

    kvs = [KeyValue(key=b"a", value=b"undone", mod_revision=4), KeyValue(key=b"b", mod_revision=3)]
    member, seen = HistoryMember(), []
    member.unary[RANGE.path] = read
    member.refusal = None if is_created else WatchResponse(watch_id=99)  # as good as silence
    async with (
        serving(member),
        Proxy(member.endpoint) as proxy,
        AsyncEtcd(proxy.endpoint, options=QUICK) as etcd,
        etcd.cache("") as cache,
    ):
        watch = etcd.watch_prefix("", initial=True, callback=lambda event: seen.append(event.value))
        start = asyncio.ensure_future(watch)
        await (start if is_created else async_wait_until(lambda: watch._events and member.created))
        kvs[0], member.refusal = KeyValue(key=b"a", value=b"restored", mod_revision=revision), None
        proxy.cut()
        await start
        await async_wait_until(lambda: len(seen) == 3 and cache["a"] == "restored")
        assert seen == ["undone", "", "restored"]


async def test_watches_start_and_resume_together_after_the_first() -> None:
    def confirm(request: WatchCreateRequest) -> None:
        member.outgoing.put_nowait(WatchResponse(created=True, watch_id=request.watch_id))

    member = WatchMember()
    member._answer = lambda _: None
    async with client_of(member) as client:
        watchers = {key: client.watch(key) for key in (b"a", b"b", b"cancelled", b"c", b"d")}
        watchers.pop(b"cancelled").cancel()
        for _ in range(2):
            await async_wait_until(lambda: member.created)
            confirm(*member.created)
            await async_wait_until(lambda: len(member.created) == 4)
            for request in reversed(member.created[1:]):
                confirm(request)
            await async_wait_until(
                lambda: all(watchers[one.key].watch_id == one.watch_id for one in member.created)
            )
            member.requests.clear()
            member.outgoing.put_nowait(NoLeaderError())


async def test_wait_behind_other_watches_does_not_count_as_a_timeout(clock: Clock) -> None:
    member = WatchMember()
    options = ClientOptions(
        timeout_s=100, read_attempt_s=1e4, keepalive_time_s=1e4, watch_progress_interval_s=1e4
    )
    member._answer = lambda _: None
    async with serving(member), AsyncEtcd(member.endpoint, options=options) as etcd:
        starts = [asyncio.ensure_future(etcd.watch(key)) for key in "abcd"]
        for number in range(3):  # the IDs of stock's proxy
            await async_wait_until(lambda number=number: len(member.created) == number + 1)
            clock.advance(60)
            member.outgoing.put_nowait(WatchResponse(created=True, watch_id=number))
            await starts[number]
        clock.advance(100)
        with pytest.raises(TimeoutError):
            await starts[3]


async def test_observer_continues_after_a_compaction(server: Server) -> None:
    async with (
        Proxy(server.target) as proxy,
        Client(server.target, options=QUICK) as other,
        Client(proxy.endpoint, options=QUICK) as client,
        other.session() as session,
        aclosing(client.session().election(b"chief").observe()) as leaders,
    ):
        hold = await session.election(b"chief").campaign(b"a")
        assert (await anext(leaders)).kvs[0].value == b"a"
        await hold.proclaim(b"b")
        await hold.proclaim(b"c")
        await other.kv.compact((await other.kv.put(b"elsewhere")).header.revision)
        assert (await anext(leaders)).kvs[0].value == b"c"


async def test_endless_retries_are_logged(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retry, "WARN_AFTER_S", 0.01)
    endpoint = f"127.0.0.1:{free_port()}"
    async with Client(endpoint, options=QUICK) as client:
        client.watch(b"k")
        client.leases.keep_alive(1)
        starting = asyncio.create_task(client.session().start())
        for activity in ("a watch", "a lease keep-alive", "a request"):
            text = f"{activity} keeps failing, and is being retried: {endpoint}: "
            await async_wait_until(lambda text=text: text in caplog.text)  # type: ignore[misc]
        starting.cancel()


async def test_login_moves_on_from_a_hung_member(server: Server) -> None:
    hung = await asyncio.get_running_loop().create_server(asyncio.Protocol, "127.0.0.1", 0)
    endpoints = [f"127.0.0.1:{hung.sockets[0].getsockname()[1]}", *[server.target] * 9]
    options = ClientOptions(dial_timeout_s=0.5)
    try:
        async with Client(endpoints, user="ann", password="pw", options=options) as client:
            await client.authenticate()
    finally:
        hung.close()


async def test_cache_with_one_endpoint_leaves_a_stream_without_a_leader() -> None:
    member = HistoryMember()  # as a load balancer, whose next stream may reach another member
    async with client_of(member, options=QUICK) as client, PrefixCache(client, b"k") as cache:
        await async_wait_until(lambda: len(member.created) == 1)
        assert member.metadata[member.calls.index(WATCH.path)]["hasleader"] == "true"
        member.revision = member.read_revision = 60  # a new list would skip to this revision
        member.outgoing.put_nowait(NoLeaderError())
        await async_wait_until(lambda: len(member.created) == 2)
        assert (member.created[1].start_revision, cache.revision) == (51, 50)


async def test_watch_on_an_unavailable_member_backs_off(monkeypatch: pytest.MonkeyPatch) -> None:
    delays_s: list[float] = []
    next_delay_s = retry.Backoff.next_delay_s

    def record(backoff: retry.Backoff) -> float:
        delays_s.append(next_delay_s(backoff))
        return 0.0

    monkeypatch.setattr(retry.Backoff, "next_delay_s", record)
    async with Client(f"127.0.0.1:{free_port()}") as client:
        client.watch(b"k")
        await async_wait_until(lambda: len(delays_s) >= 5)
    assert delays_s[4] > 2 * delays_s[0] > 0
