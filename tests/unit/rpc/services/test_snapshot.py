"""Maintenance.Snapshot on the wire: the messages, and a client that does not read."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import grpc
import grpc.aio
import pytest

from kvorum.config.config import Config
from kvorum.errors import Code, StatusError
from kvorum.logs.logger import Logger
from kvorum.proto.rpc_pb2 import SnapshotRequest, SnapshotResponse
from kvorum.rpc.grpc.routing import GrpcApp
from kvorum.rpc.listener import Listener, bind
from kvorum.rpc.services import maintenance
from kvorum.rpc.services.snapshot import UNSENT_BYTES_MAX
from tests.support.waiting import async_wait_until
from tests.unit.idle_clock import IdleClock

PATH = "/etcdserverpb.Maintenance/Snapshot"
PIECE_BYTES = 100_000
WINDOW_BYTES = 1 << 20
"""More than gRPC's client asks for ahead, with the options below."""
SMALL_WINDOW = (("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", 65_536))


class Source:
    """Gives `count` pieces."""

    def __init__(self, count: int, error: Exception | None = None) -> None:
        self.size_bytes = count * PIECE_BYTES
        self.given_count = 0
        self.closed = False
        self._count, self._error = count, error
        self._hash = sha256()

    @property
    def digest(self) -> bytes:
        return self._hash.digest()

    async def read(self) -> bytes:
        if self.given_count == self._count:
            if self._error is not None:
                raise self._error
            return b""
        self.given_count += 1
        piece = self.given_count.to_bytes(4, "big") * (PIECE_BYTES // 4)
        self._hash.update(piece)
        return piece

    async def close(self) -> None:
        self.closed = True


@asynccontextmanager
async def calling(source: Source, version: str = "") -> AsyncIterator[Any]:
    """What makes the call."""
    server = SimpleNamespace(
        snapshot=AsyncMock(return_value=source), snapshot_version=lambda: version
    )
    log = Logger(lambda _: None)
    config = Config()
    app = GrpcApp(
        {},
        maintenance.streams(server, log),
        config=config,
        has_leader=lambda: True,
        size_max=1 << 20,
        log=log,
    )
    socket = bind("127.0.0.1", 0)
    port = socket.getsockname()[1]

    listener = Listener(
        [socket], AsyncMock(side_effect=AssertionError), app, config=config, log=log
    )
    await listener.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", options=SMALL_WINDOW) as channel:
            yield channel.stream_stream(
                PATH,
                request_serializer=SnapshotRequest.SerializeToString,
                response_deserializer=SnapshotResponse.FromString,
            )
    finally:
        await listener.stop()


async def read_to_the_end(stream: Any) -> None:
    while await stream.read() is not grpc.aio.EOF:
        pass


@pytest.mark.parametrize("version", ["", "3.6.0"])
async def test_snapshot_messages_match_stock(version: str) -> None:
    """Blobs with what remains behind each; last the checksum; no header."""
    source = Source(7)
    async with calling(source, version) as call:
        responses = [response async for response in call(iter([SnapshotRequest()]))]
    *parts, last = responses
    data = b"".join(part.blob for part in parts)
    assert [part.remaining_bytes for part in parts] == [n * PIECE_BYTES for n in range(6, -1, -1)]
    assert last == SnapshotResponse(blob=sha256(data).digest(), version=version)
    assert {part.version for part in parts} == {version}
    assert not any(part.HasField("header") for part in responses)
    assert source.closed


async def test_slow_client_pauses_snapshot() -> None:
    source = Source(100)
    async with calling(source) as call:
        stream = call()
        await stream.write(SnapshotRequest())
        await stream.read()
        given_count = -1
        while given_count != source.given_count:
            given_count = source.given_count
            await asyncio.sleep(0.3)  # until the sender has stalled; load cannot fail the bound
        assert given_count * PIECE_BYTES < WINDOW_BYTES + UNSENT_BYTES_MAX
        count = 1
        while (await stream.read()) is not grpc.aio.EOF:
            count += 1
        assert count == 101


async def test_client_cancel_closes_source() -> None:
    source = Source(100_000)
    async with calling(source) as call:
        stream = call()
        await stream.write(SnapshotRequest())
        await stream.read()
        stream.cancel()
        await async_wait_until(lambda: source.closed)
        assert source.given_count < 1000


async def test_deadline_closes_source(idle_clock: IdleClock) -> None:
    source = Source(100_000)
    async with calling(source) as call:
        stream = call(timeout=3600)
        await stream.write(SnapshotRequest())
        await stream.read()
        idle_clock.now_s += 4000
        await async_wait_until(lambda: source.closed)
        with pytest.raises(grpc.aio.AioRpcError, match="DEADLINE_EXCEEDED"):
            await read_to_the_end(stream)


@pytest.mark.parametrize(
    ("error", "code", "words"),
    [
        (StatusError(Code.INTERNAL, "the worker died"), "INTERNAL", "the worker died"),
        (KeyError("bug"), "INTERNAL", "internal error"),
    ],
)
async def test_source_error_fails_stream(error: Exception, code: str, words: str) -> None:
    source = Source(3, error)
    async with calling(source) as call:
        stream = call(iter([SnapshotRequest()]))
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            [response async for response in stream]
    assert caught.value.code().name == code
    assert words in (caught.value.details() or "")
    assert source.closed


async def test_call_without_request_is_rejected() -> None:
    async with calling(Source(1)) as call:
        with pytest.raises(grpc.aio.AioRpcError, match="EOF"):
            [response async for response in call(iter([]))]
