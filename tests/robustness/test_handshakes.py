"""Clients that do not end their TLS handshake, or have no certificate, stop nobody else."""

import asyncio
import http.client
import multiprocessing
import os
import select
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

import pytest

from kvorum.client import Client, TlsOptions
from kvorum.rpc.acceptor import HANDSHAKES_MAX
from tests.support.certificates import Certificates
from tests.support.params import extended
from tests.support.robustness.fuzz.requests import hello
from tests.support.servers import Server, start_server
from tests.support.waiting import wait_until

MEMORY_BYTES_MAX = 100 * 1024 * 1024
"""What OpenSSL keeps for so many handshakes is half of it."""
WITHOUT_CERTIFICATE = 1_000
WAIT_S = 30.0
WRITERS, PUTS_MIN = 100, 10


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def server(certificates: Certificates) -> Iterator[Server]:
    flags = certificates.flags(certificates.server)
    with start_server(client_schemes=("http", "https"), extra_flags=flags) as running:
        yield running


def is_answered(server: Server, certificates: Certificates, *, shown: bool = True) -> bool:
    """Whether a new client gets an answer."""
    context = ssl.create_default_context(cafile=certificates.ca)
    if shown:
        context.load_cert_chain(*certificates.client)
    try:
        return server.request("/health", tls=context).status == 200
    except OSError, http.client.HTTPException:
        return False


@contextmanager
def begun(server: Server, count: int, first: bytes) -> Iterator[list[socket.socket]]:
    with ExitStack() as stack:
        clients = []
        for _ in range(count):
            client = socket.create_connection(("127.0.0.1", server.client_port), WAIT_S)
            stack.enter_context(client)
            if first:
                client.sendall(first)
            clients.append(client)
        yield clients


def given_up(clients: list[socket.socket]) -> int:
    """How many connections the server has ended."""
    poll = select.poll()
    for client in clients:
        poll.register(client, select.POLLRDHUP)
    return len(poll.poll(0))


@pytest.mark.extended
@pytest.mark.parametrize(
    "said", [pytest.param("nothing", marks=pytest.mark.extended), extended("half"), "hello"]
)
def test_stalled_handshakes_are_limited_and_time_out(
    server: Server, certificates: Certificates, said: str
) -> None:
    first = {"nothing": b"", "half": hello()[:100], "hello": hello()}[said]
    before = server.memory_bytes()
    with begun(server, HANDSHAKES_MAX + 200, first) as clients:
        assert is_answered(server, certificates)
        # There is no room for more of them than that: the oldest go.
        wait_until(lambda: given_up(clients) >= 200, "all are waited for")
        assert server.memory_bytes() - before < MEMORY_BYTES_MAX
        all_gone = len(clients)
        wait_until(lambda: given_up(clients) == all_gone, "some are waited for")
        assert is_answered(server, certificates)


@pytest.mark.extended
def test_rejected_handshakes_leak_no_memory(server: Server, certificates: Certificates) -> None:
    assert not is_answered(server, certificates, shown=False)
    before = server.memory_bytes()
    for _ in range(WITHOUT_CERTIFICATE):
        assert not is_answered(server, certificates, shown=False)
    assert is_answered(server, certificates)
    assert server.memory_bytes() - before < MEMORY_BYTES_MAX / 10
    server.wait_log("tls: client didn't provide a certificate")


def come_without_certificate(port: int, ca: str, count: int) -> None:
    """Runs in a process of its own."""
    if count > WITHOUT_CERTIFICATE:  # beside other tests, a low priority would starve it
        os.nice(10)
    context = ssl.create_default_context(cafile=ca)
    for _ in range(count):
        with (
            suppress(OSError),
            socket.create_connection(("127.0.0.1", port), WAIT_S) as client,
            context.wrap_socket(client, server_hostname="127.0.0.1") as secured,
        ):
            secured.recv(1)


async def put_p99_s(server: Server, tls: TlsOptions, goes_on: Callable[[], bool]) -> float:
    """Of the puts of 100 writers."""
    took_s: list[float] = []

    async def write(client: Client, key: bytes) -> None:
        done = 0
        while done < PUTS_MIN or goes_on():
            begun_s = time.monotonic()
            await client.kv.put(key, b"v")
            took_s.append(time.monotonic() - begun_s)
            done += 1

    async with Client([server.secure_url], tls=tls) as client, asyncio.TaskGroup() as writers:
        for number in range(WRITERS):
            writers.create_task(write(client, b"%d" % number))
    return sorted(took_s)[len(took_s) * 99 // 100]


@pytest.mark.extended
@pytest.mark.parametrize(
    ("half_open", "without", "slower_max"),
    [(200, 50, None), pytest.param(1_000, 10_000, 3, marks=pytest.mark.soak)],
)
def test_unauthenticated_handshakes_do_not_block_writers(
    server: Server,
    certificates: Certificates,
    half_open: int,
    without: int,
    slower_max: int | None,
) -> None:
    """Every put succeeds. Only the soak run has the machine to itself, and compares latencies."""
    pair = certificates.client
    tls = TlsOptions(ca_file=str(certificates.ca), cert_file=str(pair.cert), key_file=str(pair.key))
    alone_s = asyncio.run(put_p99_s(server, tls, lambda: False))
    before = server.memory_bytes()
    come = multiprocessing.get_context("spawn").Process(
        target=come_without_certificate, args=(server.client_port, str(certificates.ca), without)
    )
    with begun(server, half_open, hello()):
        come.start()
        try:
            beside_s = asyncio.run(put_p99_s(server, tls, come.is_alive))
        finally:
            come.terminate()
            come.join()
    assert come.exitcode == 0
    if slower_max is not None:
        assert beside_s <= slower_max * alone_s, (alone_s, beside_s)
    # The writers fill the database for minutes, and its mapped pages count as memory.
    written = (server.data_dir / "member" / "snap" / "db").stat().st_size
    grown = server.memory_bytes() - before
    print(f"p99 {alone_s:.3f} s, then {beside_s:.3f} s; {grown} bytes more, {written} written")
    assert grown - written < MEMORY_BYTES_MAX
