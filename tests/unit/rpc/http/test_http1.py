"""Plain HTTP/1.1 through a socket."""

import asyncio
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.utils import parsedate_to_datetime

import pytest

from kvorum.config.config import Config
from kvorum.rpc.http import http1
from kvorum.rpc.http.messages import HttpRequest, HttpResponse
from kvorum.rpc.listener import Listener, bind
from tests.support.rpc.peer import Log
from tests.support.waiting import TIMEOUT_S
from tests.unit.rpc import gateway_client


class App:
    """Answers with the request's method and target; `/slow` when it is told to."""

    def __init__(self) -> None:
        self.started = asyncio.Event()
        self.go_on = asyncio.Event()
        self.cancelled = asyncio.Event()

    async def __call__(self, request: HttpRequest) -> HttpResponse:
        if request.path == "/bug":
            raise RuntimeError("bug")
        if request.path == "/slow":
            self.started.set()
            try:
                await self.go_on.wait()
            except asyncio.CancelledError:
                self.cancelled.set()
                raise
        return HttpResponse(200, f"{request.method} {request.target}".encode())


class Client(gateway_client.Client):
    async def ends(self) -> bytes:
        """What comes before the server closes."""
        try:
            return await asyncio.wait_for(self.reader.read(), TIMEOUT_S)
        except ConnectionError:
            return b""


@asynccontextmanager
async def serving() -> AsyncIterator[tuple[App, Log, Client]]:
    app, log = App(), Log()
    sock = bind("127.0.0.1", 0)
    listener = Listener([sock], app, None, config=Config(), log=log)  # type: ignore[arg-type]
    await listener.start()
    reader, writer = await asyncio.open_connection(*sock.getsockname())
    try:
        yield app, log, Client(reader, writer)
    finally:
        writer.close()
        await listener.stop()


def get(target: str, method: str = "GET", more: str = "") -> bytes:
    return f"{method} {target} HTTP/1.1\r\nHost: x\r\n{more}\r\n".encode()


async def test_requests_may_be_pipelined() -> None:
    async with serving() as (_, _, client):
        client.send(b"".join(get(f"/{n}?a=b") for n in range(20)))
        for n in range(20):
            status, headers, body = await client.answer()
            assert parsedate_to_datetime(headers.pop("date"))
            assert (status, headers, body) == (
                200,
                {"content-type": "text/plain; charset=utf-8", "content-length": str(10 + (n > 9))},
                f"GET /{n}?a=b".encode(),
            )


async def test_head_request_gets_head_only() -> None:
    async with serving() as (_, _, client):
        client.send(get("/a", "HEAD") + get("/b"))
        status, headers = await client.answer_head()
        assert (status, headers["content-length"]) == (200, "7")
        assert (await client.answer())[2] == b"GET /b"


async def test_unused_body_is_skipped() -> None:
    async with serving() as (_, _, client):
        client.send(get("/a", "POST", "Transfer-Encoding: chunked\r\n"))
        client.send(b"3\r\nabc\r\n10\r\n" + b"x" * 16 + b"\r\n0\r\n\r\n")
        assert (await client.answer())[2] == b"POST /a"
        client.send(get("/b", "POST", "Content-Length: 3\r\n") + b"abc" + get("/c"))
        assert (await client.answer())[2] == b"POST /b"
        assert (await client.answer())[2] == b"GET /c"


@pytest.mark.parametrize(
    ("start", "status"),
    [
        (get("/a", "POST", "Content-Length: 2000000\r\n"), 413),
        (b"GET / HTTP/1.1\r\nHost: x\r\nX: ", 431),
        (get("/a", "POST", "bad header\r\nContent-Length: 2000000\r\n"), 400),
        (get("/a", "POST", "Transfer-Encoding: chunked\r\n") + b"zz\r\n", 400),
    ],
    ids=["long body", "long head", "bad head", "bad chunk"],
)
async def test_client_that_is_still_sending_gets_the_error(
    start: bytes, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Most clients send the whole request before they read, and report only a failed send."""
    monkeypatch.setattr(http1, "LINGER_S", TIMEOUT_S)
    async with serving() as (_, _, client):
        sock = client.writer.get_extra_info("socket")
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65_536)  # less than the request
        client.writer.transport.set_write_buffer_limits(0)
        client.send(start + b"x" * 2_000_000)
        async with asyncio.timeout(TIMEOUT_S):
            await client.writer.drain()
        assert (await client.answer())[0] == status
        assert await client.ends() == b""


async def test_head_over_limit_ends_connection() -> None:
    async with serving() as (_, _, client):
        client.send(b"GET / HTTP/1.1\r\nHost: x\r\nX: " + b"a" * 70_000)
        assert (await client.ends()).startswith(b"HTTP/1.1 431 ")


async def test_half_close_still_gets_response() -> None:
    async with serving() as (app, _, client):
        client.send(get("/slow"))
        await app.started.wait()
        client.writer.write_eof()
        app.go_on.set()
        assert (await client.answer())[2] == b"GET /slow"
        assert await client.ends() == b""


async def test_connection_close_header_is_honored() -> None:
    async with serving() as (_, _, client):
        client.send(get("/a", more="Connection: close\r\n"))
        assert (await client.answer())[2] == b"GET /a"
        assert await client.ends() == b""


async def test_disconnect_cancels_handler() -> None:
    async with serving() as (app, _, client):
        client.send(get("/slow"))
        await app.started.wait()
        sock = client.writer.get_extra_info("socket")
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.writer.transport.abort()  # a reset: an end alone may come from one that listens
        async with asyncio.timeout(TIMEOUT_S):
            await app.cancelled.wait()


async def test_handler_exception_is_logged() -> None:
    async with serving() as (_, log, client):
        client.send(get("/bug"))
        assert (await client.answer())[0] == 500
        assert [str(error) for error in log.errors] == ["bug"]


async def test_pipelined_input_is_bounded() -> None:
    async with serving() as (app, _, client):
        client.send(get("/slow"))
        await app.started.wait()
        client.send(b"x" * (1 << 20))
        assert await client.ends() == b""


@pytest.mark.parametrize(("data", "name"), [(b"", "IDLE_S_MAX"), (b"GET / HT", "REQUEST_S_MAX")])
async def test_client_that_is_too_slow_is_disconnected(
    data: bytes, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http1, name, 0.05)
    async with serving() as (_, _, client):
        client.send(get("/a"))
        await client.answer()
        client.send(data)
        assert await client.ends() == b""
