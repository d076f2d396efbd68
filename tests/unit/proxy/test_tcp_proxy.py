"""The gateway between real sockets."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence

import pytest

from kvorum.logs.logger import Event, Logger
from kvorum.proxy.tcp_proxy import Gateway, Remote
from kvorum.rpc.acceptor import Acceptor
from kvorum.rpc.listener import bind
from tests.support.dns import Zone, black_hole
from tests.support.waiting import TIMEOUT_S, async_wait_until

RETRY_S = 0.05


class Upstream:
    """A server that says its name, and then what it is told."""

    def __init__(self, name: str) -> None:
        self.name = name.encode()
        self.port = 0
        self._server: asyncio.Server | None = None

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self.port)
        self.port = self._server.sockets[0].getsockname()[1]

    async def stop(self) -> None:
        if self._server is not None:
            self._server.close()
            self._server = None

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            writer.write(self.name)
            while data := await reader.read(65536):
                writer.write(data)
                await writer.drain()
            writer.write(b"over")
        writer.close()


@contextlib.asynccontextmanager
async def gateway_to(
    upstreams: Sequence[Upstream], priorities: Sequence[int] = (0, 0, 0), host: str = "127.0.0.1"
) -> AsyncIterator[tuple[int, list[Event]]]:
    """Its port, and what it logs."""
    events: list[Event] = []
    log = Logger(events.append)
    listener = bind("127.0.0.1", 0)
    port = listener.getsockname()[1]
    remotes = [
        Remote(host, place.port, priority)
        for place, priority in zip(upstreams, priorities, strict=False)
    ]
    gateway = Gateway(listener, remotes, RETRY_S, log, Acceptor(log))
    gateway.start()
    try:
        yield port, events
    finally:
        await gateway.stop()
        for place in upstreams:
            await place.stop()


async def ask(port: int, text: bytes = b"") -> bytes:
    """Everything that is said on one connection, to `text` and to the end of it."""
    async with asyncio.timeout(TIMEOUT_S):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(text)
        writer.write_eof()
        try:
            return await reader.read()
        except ConnectionError:
            return b"refused"
        finally:
            writer.close()


async def started(*names: str) -> list[Upstream]:
    upstreams = [Upstream(name) for name in names]
    for place in upstreams:
        await place.start()
    return upstreams


async def test_connections_rotate_over_members() -> None:
    upstreams = await started("a", "b", "c")
    async with gateway_to(upstreams) as (port, _):
        answers = [await ask(port) for _ in range(6)]
    assert answers == [b"aover", b"bover", b"cover"] * 2


async def test_lower_priority_members_are_a_fallback() -> None:
    upstreams = await started("far", "a", "b")
    async with gateway_to(upstreams, (10, 0, 0)) as (port, _):
        assert [await ask(port) for _ in range(4)] == [b"aover", b"bover"] * 2
        for place in upstreams[1:]:
            await place.stop()
        assert await ask(port) == b"farover"


async def test_large_transfer_and_half_close_work_both_ways() -> None:
    text = bytes(range(256)) * 40_000
    async with gateway_to(await started("a")) as (port, _):
        assert await ask(port, text) == b"a" + text + b"over"


async def test_failed_member_is_skipped_until_it_recovers() -> None:
    upstreams = await started("a", "b")
    await upstreams[1].stop()
    async with gateway_to(upstreams) as (port, events):
        assert [await ask(port) for _ in range(4)] == [b"aover"] * 4
        reported = [event.message for event in events if event.level > 1]
        assert reported[0] == "deactivated endpoint"
        address = f"127.0.0.1:{upstreams[1].port}"
        (left_out,) = [event for event in events if event.message == reported[0]]
        assert left_out.fields["error"] == f"dial tcp {address}: connect: connection refused"
        await upstreams[1].start()
        await async_wait_until(lambda: events[-1].message == "activated")
        assert events[-1].fields == {"address": address}
        assert {await ask(port) for _ in range(2)} == {b"aover", b"bover"}


async def test_client_is_refused_only_while_no_member_is_up() -> None:
    upstreams = await started("a")
    await upstreams[0].stop()
    async with gateway_to(upstreams) as (port, _):
        assert await ask(port) in {b"refused", b""}
        await upstreams[0].start()
        assert await ask(port) == b"aover"


@pytest.mark.parametrize("who", ["client", "member"])
async def test_abort_on_one_side_closes_the_other(who: str) -> None:
    lost = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if who == "member":
            await reader.read(1)
            writer.transport.abort()
            return
        with contextlib.suppress(ConnectionError):
            await reader.read()
        lost.set()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    place = Upstream("x")
    place.port = server.sockets[0].getsockname()[1]
    async with server, gateway_to([place]) as (port, _), asyncio.timeout(TIMEOUT_S):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"1")
        if who == "client":
            writer.transport.abort()
            await lost.wait()
        else:
            with contextlib.suppress(ConnectionError):
                assert await reader.read() == b""
            writer.close()


async def test_member_with_a_silent_address_is_reached_at_its_other_one(zone: Zone) -> None:
    (upstream,) = await started("a")
    zone.add("a.test", "A", "127.0.0.2", "127.0.0.1")
    with black_hole("127.0.0.2", upstream.port):
        async with gateway_to([upstream], host="a.test") as (port, _):
            assert await ask(port) == b"aover"
