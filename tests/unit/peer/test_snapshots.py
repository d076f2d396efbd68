"""Snapshot transfer between two members, over real sockets."""

import asyncio
import errno
import os
import threading
import time
from itertools import pairwise
from random import Random

import pytest

from kvorum.peer import download
from kvorum.peer.options import PeerLimits
from kvorum.proto.raftpb import Message, MessageType, Snapshot, SnapshotMetadata
from tests.support.seeds import SEED
from tests.support.waiting import async_wait_until, wait_until
from tests.unit.peer.test_transport import DEAD_URL, A, B, message_frames
from tests.unit.peer.transports import (
    WAIT_S,
    Endpoint,
    chunk,
    fake_peer,
)

SNAPSHOT_HEAD = (
    b"POST /raft/snapshot HTTP/1.1\r\nHost: x\r\nX-Server-From: a\r\nX-Server-Version: 3.5.1\r\n"
    b"X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: c1\r\n"
)
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
ENDINGS = (None, b"0\r\n\r\n", b"0\r\nTrailer: x\r\n\r\n", b"zz\r\n", b"1\r\nab\r\n0\r\n\r\n")
"""What follows the chunks; None sends a Content-Length instead."""


def snapshot() -> Message:
    data = Snapshot(b"{}", SnapshotMetadata(index=5, term=1))
    return Message(MessageType.SNAP, B, A, 1, snapshot=data)


async def test_snapshot_arrives_with_its_database(a: Endpoint, b: Endpoint) -> None:
    a.transport.add_remote(B, [b.url])
    a.port.database = [b"one", b"two" * 100_000, b"", b"three"]
    a.transport.send([snapshot()])
    await async_wait_until(lambda: a.port.snapshots == [(B, True)])
    assert b.port.received == [b"".join(a.port.database)]
    (message,) = b.port.messages
    assert message.snapshot.metadata.index == 9
    assert b.files() == []


async def test_failed_snapshot_is_reported_and_removed(a: Endpoint, b: Endpoint) -> None:
    a.transport.add_remote(B, [b.url])
    a.port.database = [b"data"]
    b.port.fails_with = OSError("no space left")
    a.transport.send([snapshot()])
    await async_wait_until(lambda: a.port.snapshots == [(B, False)])
    assert a.port.unreachable == [B]
    assert b.files() == []


async def test_aborted_snapshot_is_removed(b: Endpoint) -> None:
    _, writer = await begin_snapshot(b)
    await async_wait_until(b.files)
    writer.transport.abort()
    await async_wait_until(lambda: not b.files())
    assert b.port.messages == []


@pytest.mark.usefixtures("idle_clock")
async def test_snapshot_of_silent_sender_times_out() -> None:
    """Nothing tells so but silence: a machine that is gone closes no connection."""
    async with Endpoint(B, timeout_s=0.1) as b:
        reader, writer = await begin_snapshot(b)
        await async_wait_until(b.files)
        head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), WAIT_S)
        assert head.startswith(b"HTTP/1.1 500 ")
        assert b.files() == []
        assert b.port.messages == []
        writer.transport.abort()


@pytest.mark.usefixtures("idle_clock")
async def test_snapshot_timeout_applies_to_idle_time_only() -> None:
    async with Endpoint(B, timeout_s=0.2) as b:
        reader, writer = await begin_snapshot(b)
        for _ in range(25):
            writer.write(chunk(b"drop"))
            await asyncio.sleep(0.02)  # not a wait: the pace of the sender
        writer.write(b"0\r\n\r\n")
        head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), WAIT_S)
        assert head.startswith(b"HTTP/1.1 204 ")
        assert len(b.port.received) == 1
        writer.transport.abort()


@pytest.mark.parametrize("seed", range(SEED, SEED + 3))
async def test_snapshot_arrives_however_its_body_is_framed_and_split(seed: int) -> None:
    random = Random(seed)
    async with Endpoint(B) as b:
        for _ in range(20):
            database = random.randbytes(random.choice((0, 1, 1000, 600_000)))
            body, ending = message_frames(snapshot()) + database, random.choice(ENDINGS)
            if ending is None:
                request = SNAPSHOT_HEAD + b"Content-Length: %d\r\n\r\n%b" % (len(body), body)
            else:
                chunks = map(chunk, pieces(random, body))
                request = b"".join([SNAPSHOT_HEAD, CHUNKED, *chunks, ending])
            reader, writer = await asyncio.open_connection("127.0.0.1", b.number)
            for piece in pieces(random, request):
                writer.write(piece)
                await asyncio.sleep(0)
            head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), WAIT_S)
            if ending is None or ending.startswith(b"0"):
                assert head.startswith(b"HTTP/1.1 204 ")
                assert b.port.received.pop() == database
            else:
                assert head.startswith(b"HTTP/1.1 400 ")
            # Stock would otherwise reuse a connection that is no longer parsed.
            assert (b"connection: close" in head.lower()) == (ending is not None)
            assert b.port.received == []
            writer.transport.abort()
            await async_wait_until(lambda: not b.files())


def pieces(random: Random, data: bytes) -> list[bytes]:
    cuts = {0, len(data), *random.choices(range(len(data)), k=random.randrange(8))}
    cuts |= {len(data) - random.randrange(6)}
    return [data[start:end] for start, end in pairwise(sorted(cuts))]


async def begin_snapshot(side: Endpoint) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Post a snapshot's message and a part of its database."""
    reader, writer = await asyncio.open_connection("127.0.0.1", side.number)
    writer.write(
        SNAPSHOT_HEAD
        + CHUNKED
        + chunk(message_frames(snapshot()))
        + chunk(b"a part of the database")
    )
    return reader, writer


async def test_newer_snapshot_replaces_running_one() -> None:
    begun: list[str] = []

    async def silent(head: bytes, reader: asyncio.StreamReader, to: asyncio.StreamWriter) -> None:
        if head.startswith(b"GET /kvorum/"):
            to.write(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
        if b"/raft/snapshot" in head:
            begun.append("begun")
            await reader.read()
            begun.append("ended")

    async with fake_peer(silent) as url, Endpoint(A) as a:
        a.transport.add_remote(B, [url])
        a.transport.send([snapshot()])
        await async_wait_until(lambda: begun == ["begun"])
        a.transport.send([snapshot()])
        await async_wait_until(lambda: sorted(begun) == ["begun", "begun", "ended"])
        assert a.port.snapshots == []


async def test_failed_snapshot_is_reported_after_retry_delay() -> None:
    """Raft sends the next one as soon as it hears that the last has not arrived."""
    async with Endpoint(A, limits=PeerLimits(snapshot_retry_s=0.3)) as a:
        a.transport.add_remote(B, [DEAD_URL])
        loop = asyncio.get_running_loop()
        begun_s = loop.time()
        a.transport.send([snapshot()])
        await async_wait_until(lambda: a.port.snapshots == [(B, False)])
        assert loop.time() - begun_s >= 0.3
        assert a.port.unreachable == [B]


async def test_slow_disk_applies_backpressure_off_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The disk takes 64 KiB in a millisecond or two, and no more than the limit waits for it."""
    waiting: list[int] = []
    write, loops_thread = os.write, threading.get_ident()

    def slow(fd: int, data: memoryview) -> int:
        assert threading.get_ident() != loops_thread
        wait_until(lambda: max(waiting, default=0) > download.UNWRITTEN_BYTES_MAX / 2)
        time.sleep(0.002)
        return write(fd, data[: 64 * 1024])

    monkeypatch.setattr(download.os, "write", slow)
    take = download.IncomingFile.write

    def noted(file: download.IncomingFile, data: bytes) -> None:
        take(file, data)
        waiting.append(file.size_bytes - file._written_bytes)

    monkeypatch.setattr(download.IncomingFile, "write", noted)
    async with Endpoint(A) as a, Endpoint(B) as b:
        a.transport.add_remote(B, [b.url])
        a.port.database = [bytes([number]) * 100_000 for number in range(200)]
        a.transport.send([snapshot()])
        await async_wait_until(lambda: a.port.snapshots == [(B, True)])
        assert b.port.received == [b"".join(a.port.database)]
    assert download.UNWRITTEN_BYTES_MAX / 2 < max(waiting) < 2 * download.UNWRITTEN_BYTES_MAX


async def test_full_disk_is_reported_to_sender(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def full(fd: int, data: memoryview) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(download.os, "write", full)
    async with Endpoint(B) as b:
        reader, writer = await begin_snapshot(b)
        answer = await asyncio.wait_for(reader.readuntil(b"device)"), WAIT_S)
        assert answer.startswith(b"HTTP/1.1 500 ")
        assert b.files() == []
        writer.transport.abort()
