"""The dialer, and that each kind of outgoing connection uses it."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from typing import Any

import pytest
import uvloop

from kvorum.client.calls.http import http_connection
from kvorum.config.config import Config
from kvorum.embed.discovery_registry import Registered
from kvorum.embed.discovery_v2 import V2Discovery
from kvorum.network import dialing
from kvorum.network.dialing import dial_blocking, dial_tcp
from kvorum.peer.http import PeerConnection, PeerHttpError
from tests.support.dns import Zone, black_hole
from tests.support.waiting import TIMEOUT_S

BODY = b'{"node": {}}'


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + BODY)

    def do_PUT(self) -> None:
        self.do_GET()


@pytest.fixture
def port(zone: Zone) -> Iterator[int]:
    """The port of an HTTP server, `a.test`, whose first address is silent."""
    zone.add("a.test", "A", "127.0.0.2", "127.0.0.1")
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        with black_hole("127.0.0.2", server.server_port):
            yield server.server_port
        server.shutdown()
        thread.join()


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_many_silent_addresses_do_not_hide_the_last(
    zone: Zone, port: int, new_loop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dialing, "STAGGER_S", TIMEOUT_S)
    monkeypatch.setattr(dialing, "LAST_START_S", 0.1)
    silent = [f"127.0.1.{number}" for number in range(1, 13)]
    zone.add("a.test", "A", *silent, "127.0.0.1")
    with ExitStack() as stack, asyncio.Runner(loop_factory=new_loop) as runner:
        for address in silent:
            stack.enter_context(black_hole(address, port))
        with runner.run(asyncio.wait_for(dial_tcp("a.test", port), TIMEOUT_S)) as sock:
            assert sock.getpeername() == ("127.0.0.1", port)


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
@pytest.mark.parametrize("iterations", range(1, 8))
def test_cancelled_open_reports_the_lost_connection(new_loop, iterations):
    async def cancel():
        reader = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(reader)
        opening = asyncio.create_task(dialing.open_transport(ours, lambda: protocol))
        for _ in range(iterations):
            await asyncio.sleep(0)
        if not opening.cancel():
            opening.result()[0].abort()
        return await asyncio.wait_for(reader.read(), TIMEOUT_S)

    ours, theirs = socket.socketpair()
    with theirs, asyncio.Runner(loop_factory=new_loop) as runner:
        assert runner.run(cancel()) == theirs.recv(1) == b""


async def test_failure_of_all_addresses_reports_the_first(zone: Zone) -> None:
    zone.add("a.test", "A", "127.0.0.3", "127.0.0.1")
    with pytest.raises(OSError, match=r"^dial tcp 127.0.0.3:1: connect: connection refused$"):
        await dial_tcp("a.test", 1)


async def test_source_address_selects_the_family(zone: Zone, port: int) -> None:
    zone.add("a.test", "AAAA", "::1")
    with await dial_tcp("a.test", port, "127.0.0.7") as sock:
        assert sock.getsockname()[0] == "127.0.0.7"
    with pytest.raises(OSError, match="no suitable address found"):
        await dial_tcp("::1", port, "127.0.0.7")


def test_blocking_timeout_covers_the_lookup(zone: Zone) -> None:
    zone.silent.add("a.test")
    with pytest.raises(TimeoutError, match="timed out"):
        dial_blocking(("a.test", 1), 0.01)


async def test_peer_is_reached_beside_an_unanswered_name(zone: Zone, port: int) -> None:
    zone.silent.add("down.test")
    down = PeerConnection("http://down.test:1", dial_timeout_s=0.001, io_timeout_s=TIMEOUT_S)
    for _ in range(40):  # more than a thread pool has threads
        with pytest.raises(PeerHttpError, match="i/o timeout"):
            await down.request("GET", "/")
    up = PeerConnection(f"http://a.test:{port}", dial_timeout_s=TIMEOUT_S, io_timeout_s=TIMEOUT_S)
    assert (await up.request("GET", "/")).body == BODY
    assert zone.asked.count("down.test") == 1


@pytest.fixture
def no_own_dialer(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """It would reach the second address too, but only after its timeout."""
    monkeypatch.setattr(socket, "create_connection", None)


@pytest.mark.usefixtures("no_own_dialer")
def test_http_connection_passes_a_silent_address(port: int) -> None:
    with closing(http_connection(f"a.test:{port}", None, verify=True, timeout_s=TIMEOUT_S)) as http:
        http.request("GET", "/metrics")
        assert http.getresponse().read() == BODY


@pytest.mark.usefixtures("no_own_dialer")
async def test_v2_discovery_passes_a_silent_address(port: int) -> None:
    await V2Discovery(Config(discovery=f"http://a.test:{port}/x")).register(Registered("1", "a=b"))
