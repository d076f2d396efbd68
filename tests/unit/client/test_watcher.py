"""Watches against a member that a test directs."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from kvorum.client import Client, ClientClosedError, WatchLimits
from kvorum.client.calls.methods import WATCH
from kvorum.errors import (
    Code,
    CompactedError,
    FutureRevisionError,
    InvalidAuthTokenError,
    NoLeaderError,
    PermissionDeniedError,
    StatusError,
)
from kvorum.proto.rpc_pb2 import (
    ResponseHeader,
    WatchResponse,
)
from tests.support.client.fakes import FakeMember, Proxy, client_of, serving
from tests.support.waiting import async_wait_until
from tests.unit.client.watch_member import WatchMember, revisions


@pytest.fixture
async def member() -> AsyncIterator[WatchMember]:
    async with serving(WatchMember()) as member:
        yield member


@pytest.fixture
async def client(member: WatchMember) -> AsyncIterator[Client]:
    async with Client([member.endpoint]) as client:
        yield client


async def watching(client: Client, key: bytes, **options: Any):
    watcher = client.watch(key, **options)
    await watcher.wait_created()
    return watcher


async def test_watches_share_one_stream_and_get_own_events(
    member: WatchMember, client: Client
) -> None:
    watchers = [client.watch(b"k%d" % i) for i in range(20)]
    for watcher in watchers:
        await watcher.wait_created()
    for i, watcher in enumerate(watchers):
        member.send(watcher.watch_id, 100 + i)
    for i, watcher in enumerate(watchers):
        assert revisions(await anext(watcher)) == [100 + i]
    assert member.calls == [WATCH.path]
    assert [created.key for created in member.created] == [b"k%d" % i for i in range(20)]


async def test_watch_resumes_after_last_event(member: WatchMember) -> None:
    async with Proxy(member.endpoint) as proxy, Client([proxy.endpoint]) as client:
        watcher = await watching(client, b"k", start_revision=5)
        member.send(watcher.watch_id, 5, 9)
        assert revisions(await anext(watcher)) == [5, 9]
        proxy.cut()
        await async_wait_until(lambda: len(member.created) == 2)
        assert [created.start_revision for created in member.created] == [5, 10]


async def test_watch_from_now_resumes_at_creation_revision(member: WatchMember) -> None:
    member.revision = 41
    async with Proxy(member.endpoint) as proxy, Client([proxy.endpoint]) as client:
        await client.watch(b"k").wait_created()
        proxy.cut()
        await async_wait_until(lambda: len(member.created) == 2)
        assert [created.start_revision for created in member.created] == [0, 42]


async def test_watch_resumes_on_another_endpoint() -> None:
    one, other = WatchMember(), WatchMember()
    async with (
        serving(one),
        serving(other),
        Proxy(one.endpoint) as proxy,
        Client([proxy.endpoint, other.endpoint]) as client,
    ):
        await client.watch(b"k", start_revision=3).wait_created()
        proxy.cut()
        await async_wait_until(lambda: len(other.created) == 1)
        assert other.created[0].start_revision == 3


async def test_watch_progress_advances_resume_revision(member: WatchMember, client: Client) -> None:
    watcher = await watching(client, b"k", start_revision=5, progress_notify=True)
    header = ResponseHeader(revision=70)
    member.outgoing.put_nowait(WatchResponse(header=header, watch_id=watcher.watch_id))
    response = await anext(watcher)
    assert (len(response.events), watcher.next_revision) == (0, 71)


async def test_broadcast_progress_reaches_all_watches_without_advancing_them() -> None:
    """Members before 3.4.25 and 3.5.8 send it while a watch is still catching up."""
    member = WatchMember()
    member.revision = 70
    async with client_of(member) as client:
        watchers = [client.watch(b"k", start_revision=5) for _ in range(3)]
        for watcher in watchers:
            await watcher.wait_created()
        watchers[0].request_progress()
        for watcher in watchers:
            response = await anext(watcher)
            assert (len(response.events), response.header.revision) == (0, 70)
            assert watcher.next_revision == 5


async def test_duplicate_events_are_delivered_once(member: WatchMember, client: Client) -> None:
    watcher = await watching(client, b"k", start_revision=5)
    for sent in ((5, 6), (5, 6), (7,)):
        member.send(watcher.watch_id, *sent)
    assert revisions(await anext(watcher)) == [5, 6]
    assert revisions(await anext(watcher)) == [7]


async def test_fragments_are_merged(member: WatchMember, client: Client) -> None:
    watcher = await watching(client, b"k", start_revision=1, fragment=True)
    member.send(watcher.watch_id, 5, fragment=True)
    member.send(watcher.watch_id, 6, fragment=True)
    member.send(watcher.watch_id, 7)
    response = await anext(watcher)
    assert revisions(response) == [5, 6, 7]
    assert not response.fragment


async def test_interrupted_fragments_are_requested_again(member: WatchMember) -> None:
    async with Proxy(member.endpoint) as proxy, Client([proxy.endpoint]) as client:
        watcher = client.watch(b"k", start_revision=5, fragment=True)
        other = await watching(client, b"k")
        member.send(watcher.watch_id, 5, fragment=True)
        member.send(other.watch_id, 6)
        await anext(other)  # so the fragment has arrived too
        proxy.cut()
        await async_wait_until(lambda: len(member.created) == 4)
        await async_wait_until(lambda: watcher.watch_id == member.created[2].watch_id)
        assert member.created[2].start_revision == 5
        member.send(watcher.watch_id, 5, 6)
        assert revisions(await anext(watcher)) == [5, 6]


@pytest.mark.parametrize(
    ("response", "error", "text"),
    [
        (WatchResponse(compact_revision=9), CompactedError, CompactedError.text),
        (WatchResponse(cancel_reason=CompactedError.text), CompactedError, CompactedError.text),
        (  # from stock's gRPC proxy
            WatchResponse(cancel_reason=InvalidAuthTokenError.text),
            InvalidAuthTokenError,
            InvalidAuthTokenError.text,
        ),
        (WatchResponse(), FutureRevisionError, FutureRevisionError.text),
        (
            WatchResponse(cancel_reason="mvcc: watcher range is empty"),
            StatusError,
            "mvcc: watcher range is empty",
        ),
        (
            WatchResponse(
                cancel_reason="rpc error: code = PermissionDenied desc = "
                "etcdserver: permission denied"
            ),
            PermissionDeniedError,
            PermissionDeniedError.text,
        ),
    ],
)
@pytest.mark.parametrize("at_once", [True, False])
async def test_cancel_reason_is_raised(
    response: WatchResponse, error: type[Exception], text: str, at_once: bool
) -> None:
    member = WatchMember()
    answer = WatchResponse()
    answer.CopyFrom(response)
    answer.canceled = True
    if at_once:
        answer.created, answer.watch_id = True, -1
        member.refusal = answer
    async with client_of(member) as client:
        watcher = client.watch(b"k", start_revision=5)
        if not at_once:
            await watcher.wait_created()
            answer.watch_id = watcher.watch_id
            member.outgoing.put_nowait(answer)
        with pytest.raises(error) as caught:
            await anext(watcher)
        assert str(caught.value) == text
        assert watcher.last_response == answer
        assert watcher.compact_revision == response.compact_revision
        with pytest.raises(error):
            await anext(watcher)


async def test_buffered_events_precede_the_error(member: WatchMember, client: Client) -> None:
    watcher = await watching(client, b"k", start_revision=5)
    member.send(watcher.watch_id, 5)
    member.outgoing.put_nowait(
        WatchResponse(watch_id=watcher.watch_id, canceled=True, compact_revision=9)
    )
    assert revisions(await anext(watcher)) == [5]
    with pytest.raises(CompactedError):
        await anext(watcher)


async def test_cancelled_watch_spares_others(member: WatchMember, client: Client) -> None:
    one, other = client.watch(b"k", start_revision=5), client.watch(b"k", start_revision=5)
    await other.wait_created()
    member.outgoing.put_nowait(
        WatchResponse(watch_id=one.watch_id, canceled=True, compact_revision=9)
    )
    member.send(other.watch_id, 6)
    with pytest.raises(CompactedError):
        await anext(one)
    assert revisions(await anext(other)) == [6]


async def test_slow_consumer_is_bounded_and_loses_nothing() -> None:
    member = WatchMember()
    limits = WatchLimits(responses_max=3)
    async with client_of(member, watch_limits=limits) as client:
        slow = client.watch(b"k", start_revision=1)
        quick = await watching(client, b"k", start_revision=1)
        for revision in range(1, 11):
            member.send(slow.watch_id, revision)
        member.send(quick.watch_id, 99)
        assert revisions(await anext(quick)) == [99]  # nobody waits for the slow one
        assert slow.backlog[0] == 3
        await async_wait_until(lambda: any(r.HasField("cancel_request") for r in member.requests))
        assert [revisions(await anext(slow)) for _ in range(3)] == [[1], [2], [3]]
        await async_wait_until(lambda: len(member.created) == 3)
        assert member.created[2].start_revision == 4
        await async_wait_until(lambda: slow.watch_id == member.created[2].watch_id)
        member.send(slow.watch_id, 4, 5)
        assert revisions(await anext(slow)) == [4, 5]


async def test_slow_consumer_is_bounded_in_bytes() -> None:
    member = WatchMember()
    limits = WatchLimits(events_size_bytes_max=1000)
    async with client_of(member, watch_limits=limits) as client:
        watcher = await watching(client, b"k", start_revision=1)
        for revision in range(1, 6):
            member.send(watcher.watch_id, revision, value=b"x" * 600)
        await async_wait_until(lambda: any(r.HasField("cancel_request") for r in member.requests))
        assert watcher.backlog[0] == 2


async def test_cancel_reaches_member_and_ends_watch(member: WatchMember, client: Client) -> None:
    async with client.watch(b"k", start_revision=5) as watcher:
        await watcher.wait_created()
        member.send(watcher.watch_id, 5)
        assert revisions(await anext(watcher)) == [5]
    with pytest.raises(StopAsyncIteration):
        await anext(watcher)
    await async_wait_until(lambda: any(r.HasField("cancel_request") for r in member.requests))


async def test_watch_cancelled_before_creation_is_cancelled_on_member(
    member: WatchMember, client: Client
) -> None:
    client.watch(b"k").cancel()
    await async_wait_until(lambda: len(member.created) == 1 and member.open_count == 0)
    await watching(client, b"k")
    client.watch(b"k").cancel()
    await async_wait_until(lambda: any(r.HasField("cancel_request") for r in member.requests))
    assert member.open_count == 1


async def test_watch_starts_after_all_others_ended(client: Client) -> None:
    for turn in range(5):
        watcher = await watching(client, b"k", start_revision=5)
        watcher.cancel()
        for _ in range(turn):
            await asyncio.sleep(0)  # meet the stream at different stages of its end


async def test_require_leader_raises_no_leader(member: WatchMember, client: Client) -> None:
    strict = await watching(client, b"k", require_leader=True)
    member.outgoing.put_nowait(NoLeaderError())
    with pytest.raises(NoLeaderError):
        await anext(strict)
    await client.watch(b"k").wait_created()
    assert [m.get("hasleader") for m in member.metadata] == ["true", "true"]


async def test_watch_without_require_leader_waits_for_leader(
    member: WatchMember, client: Client
) -> None:
    await watching(client, b"k", start_revision=7)
    member.outgoing.put_nowait(NoLeaderError())
    await async_wait_until(lambda: len(member.created) == 2)
    assert member.created[1].start_revision == 7


async def test_unimplemented_watch_service_ends_watches() -> None:
    member = FakeMember()
    async with client_of(member) as client:
        with pytest.raises(StatusError) as caught:
            await anext(client.watch(b"k"))
        assert caught.value.status is Code.UNIMPLEMENTED


async def test_closing_the_client_ends_its_watches(member: WatchMember) -> None:
    client = Client([member.endpoint])
    watcher = await watching(client, b"k")
    waiting = asyncio.create_task(anext(watcher))
    await asyncio.sleep(0)
    await client.close()
    with pytest.raises(ClientClosedError):
        await waiting
