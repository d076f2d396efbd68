"""Two members over real sockets, and one beside peers that are slow, dead, rude or strange."""

import asyncio
import json
from itertools import pairwise

import pytest

from kvorum.peer.http import PeerConnection, PeerHttpError
from kvorum.peer.messages import MessageEncoder
from kvorum.peer.msgapp import MsgAppEncoder
from kvorum.peer.options import PeerLimits
from kvorum.peer.transport import PeerTransport
from kvorum.proto.raftpb import Entry, Message, MessageType
from kvorum.proto.versions import Version
from tests.support.waiting import async_wait_until
from tests.unit.idle_clock import IdleClock
from tests.unit.peer.transports import (
    STREAM_HEAD,
    WAIT_S,
    A,
    B,
    Endpoint,
    answer_head,
    chunk,
    fake_peer,
    wait_active,
)

DEAD_URL = "http://127.0.0.1:1"


def vote(number: int, to: int = B, from_: int = A) -> Message:
    return Message(MessageType.VOTE, to, from_, number)


def append(index: int, to: int = B, from_: int = A) -> Message:
    return Message(MessageType.APP, to, from_, 1, 1, index - 1, [Entry(0, 1, index, b"x")])


async def connect(a: Endpoint, b: Endpoint) -> None:
    a.add_peer(b)
    b.add_peer(a)
    await wait_active(a, b)


@pytest.mark.parametrize("version", [Version(3, 4), Version(3, 5), Version(3, 6)])
async def test_messages_of_every_kind_arrive_once_and_in_order(version: Version) -> None:
    async with Endpoint(A, version=version) as a, Endpoint(B, version=version) as b:
        await connect(a, b)
        for number in range(1, 200):
            a.transport.send([append(number), vote(number)])
        await async_wait_until(lambda: len(b.port.messages) == 398)
        appended = [one for one in b.port.messages if one.type == MessageType.APP]
        voted = [one for one in b.port.messages if one.type == MessageType.VOTE]
        assert appended == [append(number) for number in range(1, 200)]
        assert voted == [vote(number) for number in range(1, 200)]
        assert a.port.unreachable == []


async def test_without_streams_messages_are_posted(a: Endpoint, b: Endpoint) -> None:
    """The other side does not know us yet, so it opens no streams."""
    a.transport.add_remote(B, [b.url])
    for number in range(20):
        a.transport.send([append(number + 1), vote(number)])
    await async_wait_until(lambda: len(b.port.messages) == 40)
    assert a.port.unreachable == []
    # It has learnt where we are, by our word.
    b.transport.send([vote(1, to=A, from_=B)])
    await async_wait_until(lambda: a.port.messages == [vote(1, to=A, from_=B)])


async def test_batch_sends_only_last_acknowledgement(a: Endpoint, b: Endpoint) -> None:
    await connect(a, b)
    batch = [Message(MessageType.APP_RESP, B, A, 1, index=index) for index in range(5)]
    refusal = Message(MessageType.APP_RESP, B, A, 1, index=2, reject=True)
    a.transport.send([batch[0], refusal, *batch[1:]])
    await async_wait_until(lambda: len(b.port.messages) == 2)
    assert b.port.messages == [refusal, batch[-1]]


async def test_unreachable_peer_is_reported_per_message(a: Endpoint) -> None:
    a.transport.add_peer(B, [DEAD_URL])
    a.transport.send([vote(1), vote(2)])
    await async_wait_until(lambda: len(a.port.unreachable) == 2)
    assert a.transport.active_since(B) is None


async def test_pipeline_queue_is_bounded() -> None:
    async def silent(head: bytes, reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        await reader.read()

    limits = PeerLimits(pipeline_count_max=8, pipeline_connections=2)
    async with fake_peer(silent) as url, Endpoint(A, limits=limits) as a:
        a.transport.add_remote(B, [url])
        a.transport.send([vote(1), vote(2)])
        await asyncio.sleep(0)
        for number in range(100):
            a.transport.send([vote(number)])
        # Two are being posted, eight wait.
        assert len(a.port.unreachable) == 102 - 2 - 8


@pytest.mark.usefixtures("idle_clock")
async def test_unread_stream_drops_messages_and_is_closed() -> None:
    limits = PeerLimits(stream_bytes_max=200_000)
    async with Endpoint(B, limits=limits, timeout_s=0.5) as b:
        b.transport.add_peer(A, [DEAD_URL])
        reader, writer = await open_stream(b)
        peer = b.transport.peer(A)
        big = Message(MessageType.VOTE, A, B, context=bytes(100_000))

        def is_closed() -> bool:
            b.transport.send([big])  # again and again: the system's buffers may still grow
            return not peer._writers

        await async_wait_until(is_closed, "the stream is still there")
        assert A in b.port.unreachable
        # Nothing is kept for whoever does not read.
        await async_wait_until(lambda: not b.listener.connections, "the connection is still there")
        writer.transport.abort()
        del reader


@pytest.mark.usefixtures("idle_clock")
async def test_silent_stream_is_redialed() -> None:
    dials: list[bytes] = []

    async def silent(
        head: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        dials.append(head)
        writer.write(STREAM_HEAD)
        await reader.read()

    async with fake_peer(silent) as url, Endpoint(A, timeout_s=0.2) as a:
        a.transport.add_peer(B, [url])
        await async_wait_until(lambda: len(dials) >= 6)
    heads = [head.decode().lower() for head in dials]
    assert all("x-raft-to: b\r\n" in head and "x-server-from: a\r\n" in head for head in heads)
    assert {head.split()[1] for head in heads} == {
        "/raft/stream/message/a",
        "/raft/stream/msgapp/a",
    }


@pytest.mark.usefixtures("idle_clock")
async def test_heartbeats_keep_idle_streams() -> None:
    async with Endpoint(A, timeout_s=0.3) as a, Endpoint(B, timeout_s=0.3) as b:
        await connect(a, b)
        since = a.transport.active_since(B)
        peer = a.transport.peer(B)
        before = peer.received_bytes
        # More than three read timeouts' worth of heartbeats on both streams.
        await async_wait_until(lambda: peer.received_bytes > before + 10 * 40)
        assert a.transport.active_since(B) == since


async def test_redial_is_rate_limited() -> None:
    dials: list[float] = []

    async def refuses(head: bytes, _: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if b"/message/" in head:
            dials.append(asyncio.get_running_loop().time())
        writer.write(
            answer_head("404 Not Found", ["Content-Length: 2", "Connection: close"]) + b"no"
        )
        await writer.drain()

    async with fake_peer(refuses) as url, Endpoint(A) as a:
        a.transport.add_peer(B, [url])
        await async_wait_until(lambda: len(dials) == 8)
        gaps = [later - earlier for earlier, later in pairwise(dials)]
        assert min(gaps) >= 0.09
        assert a.port.was_removed == 0


@pytest.mark.parametrize(
    ("status", "removed"),
    [
        ("410 Gone", True),
        ("403 Forbidden", False),
        ("404 Not Found", False),
        ("412 Precondition Failed", False),
        ("500 Internal Server Error", False),
        ("204 No Content", False),
    ],
)
async def test_only_410_on_stream_means_removed(status: str, removed: bool) -> None:
    dials = []

    async def answers(head: bytes, _: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        dials.append(head)
        length = [] if status.startswith("204") else ["Content-Length: 0"]
        writer.write(answer_head(status, [*length, "Connection: close"]))
        await writer.drain()

    async with fake_peer(answers) as url, Endpoint(A) as a:
        a.transport.add_peer(B, [url])
        await async_wait_until(lambda: len(dials) >= 4)
        assert bool(a.port.was_removed) is removed
        assert a.transport.active_since(B) is None


@pytest.mark.parametrize(
    ("status", "text", "removed"),
    [
        ("403 Forbidden", "cannot process message from removed member", True),
        ("403 Forbidden", "cannot process message to mismatch member", False),
        ("403 Forbidden", "access denied", False),
        ("410 Gone", "removed member", False),
        ("404 Not Found", "", False),
        ("412 Precondition Failed", "", False),
        ("500 Internal Server Error", "", False),
        ("200 OK", "", False),
    ],
)
async def test_only_matching_403_on_post_means_removed(
    status: str, text: str, removed: bool
) -> None:
    """A proxy on the way has a 403 too, and so has the new member at the URL of an old one."""
    body = json.dumps({"message": text}).encode()

    async def answers(head: bytes, _: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(answer_head(status, [f"Content-Length: {len(body)}"]) + body)
        await writer.drain()

    async with fake_peer(answers) as url, Endpoint(A) as a:
        a.transport.add_remote(B, [url])
        a.transport.send([vote(1)])
        await async_wait_until(lambda: a.port.unreachable == [B])
        assert bool(a.port.was_removed) is removed


async def test_early_close_by_peer_is_logged_briefly() -> None:
    async def closes(_: bytes, __: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    async with fake_peer(closes) as url:
        connection = PeerConnection(url, dial_timeout_s=WAIT_S, io_timeout_s=WAIT_S)
        with pytest.raises(PeerHttpError, match=f"^{url}: EOF$"):
            await connection.request("GET", "/members")


async def test_newer_stream_replaces_older(b: Endpoint) -> None:
    b.transport.add_peer(A, [DEAD_URL])
    older, first = await open_stream(b)
    newer, second = await open_stream(b)
    b.transport.send([vote(7, to=A, from_=B)])
    expected = chunk(MessageEncoder(legacy=True).encode(vote(7, to=A, from_=B)))
    assert await asyncio.wait_for(newer.readuntil(expected), WAIT_S)
    # The end of a chunked body.
    assert await asyncio.wait_for(older.readuntil(b"0\r\n\r\n"), WAIT_S)
    for writer in (first, second):
        writer.close()


async def open_stream(side: Endpoint) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a stream to a side as a stock member does; its head has been read."""
    reader, writer = await asyncio.open_connection("127.0.0.1", side.number)
    writer.write(
        f"GET /raft/stream/message/{A:x} HTTP/1.1\r\nHost: x\r\nx-SERVER-from: {A:x}\r\n"
        "X-Server-Version: 3.5.1\r\nX-Min-Cluster-Version: 3.0.0\r\nx-etcd-cluster-id: c1\r\n"
        f"X-Raft-To: {side.port.member_id:x}\r\n\r\n".encode()
    )
    head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), WAIT_S)
    assert head.startswith(b"HTTP/1.1 200 "), head
    return reader, writer


def message_frames(*messages: Message) -> bytes:
    encoder = MessageEncoder(legacy=True)
    return b"".join(map(encoder.encode, messages))


@pytest.mark.parametrize("size", [1, 3, 1000])
async def test_stream_is_decoded_however_it_is_chunked(size: int) -> None:
    """Chunks need not be messages; a chunk may even end in the middle of a length."""
    sent = [append(number, to=A, from_=B) for number in range(1, 30)]
    encoder = MsgAppEncoder(legacy=True)
    data = b"".join(map(encoder.encode, sent))

    async def streams(
        head: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        writer.write(STREAM_HEAD)
        if b"/msgapp/" in head:
            for at in range(0, len(data), size):
                writer.write(chunk(data[at : at + size]))
        await reader.read()

    async with fake_peer(streams) as url, Endpoint(A) as a:
        a.transport.add_peer(B, [url])
        await async_wait_until(lambda: len(a.port.messages) == len(sent))
        assert a.port.messages == sent


@pytest.mark.parametrize(
    "data",
    [
        b"\xff" * 8,  # a length without bounds
        b"\0" * 7 + b"\x03" + b"\xff\xff\xff",  # no message
        b"\0" * 7 + b"\x02" + b"\x08\x80",  # one that is cut short
    ],
)
async def test_undecodable_frame_redials_stream(
    data: bytes,
) -> None:
    dials = 0

    async def streams(
        head: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        nonlocal dials
        writer.write(STREAM_HEAD)
        if b"/message/" in head:
            dials += 1
            writer.write(chunk(data))
        await reader.read()

    async with fake_peer(streams) as url, Endpoint(A) as a:
        a.transport.add_peer(B, [url])
        await async_wait_until(lambda: dials >= 3)
        assert a.port.messages == []


@pytest.mark.parametrize(
    "head", [answer_head("200 OK", ["Transfer-Encoding: chunked"]), b"junk\r\n\r\n"]
)
async def test_stream_without_server_version_is_rejected(head: bytes) -> None:
    dials = 0

    async def streams(_: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal dials
        dials += 1
        writer.write(head + chunk(message_frames(vote(1, to=A, from_=B))))
        await reader.read()

    async with fake_peer(streams) as url, Endpoint(A) as a:
        a.transport.add_peer(B, [url])
        await async_wait_until(lambda: dials >= 4)
        assert a.port.messages == []
        assert a.transport.active_since(B) is None


async def test_stream_reader_crash_is_logged(a: Endpoint, b: Endpoint) -> None:
    """What the member raises for a message is told, and the stream goes on."""
    await connect(a, b)
    b.port.removed.add(A)
    a.transport.send([vote(1)])
    await async_wait_until(lambda: any("ignored a raft message" in text for text in b.log.messages))
    b.port.removed.clear()
    a.transport.send([vote(2)])
    await async_wait_until(lambda: b.port.messages == [vote(2)])


async def test_updated_peer_urls_are_used(a: Endpoint, b: Endpoint) -> None:
    b.add_peer(a)
    a.transport.add_peer(B, [DEAD_URL])
    a.transport.update_peer(B, [b.url])
    await wait_active(a, b)
    a.transport.send([vote(3)])
    await async_wait_until(lambda: b.port.messages == [vote(3)])


async def test_peer_fails_over_to_working_url(a: Endpoint, b: Endpoint) -> None:
    b.add_peer(a)
    a.transport.add_peer(B, [DEAD_URL, b.url])
    await wait_active(a, b)


async def test_removed_peer_is_not_contacted(a: Endpoint, b: Endpoint) -> None:
    await connect(a, b)
    a.transport.remove_peer(B)
    a.transport.send([vote(1)])
    assert a.port.unreachable == []
    await async_wait_until(lambda: b.transport.active_since(A) is None)
    assert A in b.port.disconnected
    assert b.port.was_removed == 0


async def test_remotes_are_bounded() -> None:
    async with Endpoint(A, limits=PeerLimits(remotes_max=3)) as a:
        for number in range(100):
            a.transport.add_remote(1000 + number, [DEAD_URL])
        assert len(a.transport._remotes) == 3


async def test_messages_are_flushed_within_loop_iteration(a: Endpoint, b: Endpoint) -> None:
    await connect(a, b)
    before = a.service.metrics.sent_bytes(B)
    a.transport.send([append(1), vote(1)])
    assert a.service.metrics.sent_bytes(B) > before
    await async_wait_until(lambda: len(b.port.messages) == 2)


async def test_send_from_thread_works_without_loop() -> None:
    beat = Message(MessageType.HEARTBEAT, B, A, 3, commit=5)

    async def say(transport: PeerTransport) -> None:
        transport.send_from_thread([beat, Message(MessageType.HEARTBEAT, 0xC, A, 3)])
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    async with Endpoint(A) as a, Endpoint(B) as b:
        a.add_peer(b)
        await asyncio.to_thread(lambda: asyncio.run(say(a.transport)))
        assert b.port.messages == [beat]
        assert a.port.unreachable == []


async def test_stream_survives_loop_blocked_beyond_read_timeout(idle_clock: IdleClock) -> None:
    heartbeats: dict[asyncio.StreamWriter, bytes] = {}

    async def serve(
        head: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        if b"/raft/stream/" in head:
            encoder = MsgAppEncoder if b"/msgapp/" in head else MessageEncoder
            heartbeats[writer] = chunk(encoder(legacy=True).heartbeat())
            writer.write(STREAM_HEAD)
        await reader.read()

    async with fake_peer(serve) as url, Endpoint(A) as a:
        a.transport.add_peer(B, [url])
        peer = a.transport.peer(B)
        await async_wait_until(lambda: all(reader.is_up for reader in peer._readers))
        since_s = a.transport.active_since(B)
        assert since_s is not None
        for _ in range(3):
            received_bytes = peer.received_bytes
            for writer, heartbeat in heartbeats.items():
                writer.write(heartbeat)
            idle_clock.now_s += 2 * WAIT_S  # as if a large apply had blocked the loop
            await async_wait_until(lambda before=received_bytes: peer.received_bytes > before)
            await asyncio.sleep(0.01)
        assert a.transport.active_since(B) == since_s
        assert len(heartbeats) == 2
