"""The console drops connections that are idle or too many, and no others."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from kvorum.console import connections, server
from tests.support.certificates import Certificates

WAIT_S = 30.0
Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
BODY = b"GET / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000\r\n\r\n"
SECURED = pytest.mark.parametrize("is_secured", [False, True])


async def endless(_scope: Any, receive: Any, send: Any) -> None:
    """Stands in for a watch: the response begins, and ends when the client leaves."""
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": b"begun", "more_body": True})
    while (await receive())["type"] != "http.disconnect":
        pass


@asynccontextmanager
async def console(
    folder: Path, monkeypatch: pytest.MonkeyPatch, is_secured: bool
) -> AsyncIterator[Callable[..., Awaitable[Streams]]]:
    """Yield a function that connects and sends bytes, by default through TLS if there is any."""

    async def send(data: bytes, *, is_raw: bool = False) -> Streams:
        tls = ssl.create_default_context(cafile=pki.ca) if is_secured and not is_raw else None
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
        writers.append(writer)
        writer.write(data)
        return reader, writer

    monkeypatch.setattr(server, "create_app", lambda *_: endless)
    pki, stopping = Certificates(folder), asyncio.Event()
    writers: list[asyncio.StreamWriter] = []
    url: asyncio.Future[str] = asyncio.Future()
    listener = server.plan_listener(
        "127.0.0.1:0", *map(str, pki.server if is_secured else ("", ""))
    )
    serving = asyncio.create_task(server.serve(None, listener, stopping, url.set_result))
    port = urlsplit(await url).port
    try:
        async with asyncio.timeout(WAIT_S):
            yield send
    finally:
        for writer in writers:
            writer.transport.abort()
        stopping.set()
        await serving


async def watch(send: Callable[..., Awaitable[Streams]]) -> asyncio.StreamReader:
    reader, _ = await send(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
    await reader.readuntil(b"begun\r\n")
    return reader


async def dropped(streams: Streams) -> None:
    with suppress(OSError):
        await streams[0].read()


@SECURED
async def test_unfinished_request_or_handshake_is_dropped_and_a_watch_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_secured: bool
) -> None:
    async with console(tmp_path, monkeypatch, is_secured) as send:
        watching = await watch(send)
        idle = [await send(b"GET / HT"), await send(b"", is_raw=True), await send(BODY)]
        monkeypatch.setattr(connections, "IDLE_S_MAX", 0.0)
        for streams in idle:
            await dropped(streams)
        assert (watching.at_eof(), watching.exception()) == (False, None)


@SECURED
async def test_request_that_trickles_is_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_secured: bool
) -> None:
    async def trickle(streams: Streams) -> None:
        dropping = asyncio.create_task(dropped(streams))
        while not (await asyncio.wait([dropping], timeout=0.02))[0]:
            streams[1].write(b"a")

    async with console(tmp_path, monkeypatch, is_secured) as send:
        slow = [await send(b"GET / HTTP/1.1\r\nName: "), await send(BODY)]
        monkeypatch.setattr(connections, "IDLE_S_MAX", 0.3)
        await asyncio.gather(*map(trickle, slow))


@SECURED
async def test_connection_beyond_the_limit_replaces_the_longest_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_secured: bool
) -> None:
    monkeypatch.setattr(connections, "CONNECTIONS_MAX", 3)
    monkeypatch.setattr(connections, "IDLE_S_MAX", 3600.0)
    async with console(tmp_path, monkeypatch, is_secured) as send:
        watching = await watch(send)
        idle = [await send(b"", is_raw=True) for _ in range(6)]
        await watch(send)
        for streams in idle[:5]:
            await dropped(streams)
        assert (watching.at_eof(), watching.exception()) == (False, None)
