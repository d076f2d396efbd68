"""TLS on a connection, however its bytes come."""

import asyncio
import errno
import gc
import selectors
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from kvorum.logs.logger import NO_LOG, Logger
from kvorum.rpc.acceptor import Acceptor
from kvorum.rpc.listener import bind
from kvorum.tls import connection
from kvorum.tls.connection import TlsConnection
from kvorum.tls.contexts import TlsServer
from kvorum.tls.handshakes import HANDSHAKE_THREADS, Handshake, Secured
from kvorum.tls.session import Session
from tests.support.certificates import Certificates
from tests.support.waiting import async_wait_until
from tests.unit.tls.test_contexts import info

WAIT_S = 60.0
BIG = bytes(range(256)) * 4096 * 5


class Echo(asyncio.Protocol):
    """Gives back what it gets, and says who sent it."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        transport.write(transport.get_extra_info("common_name", "nobody").encode() + b"\n")  # type: ignore[attr-defined]

    def data_received(self, data: bytes) -> None:
        assert data
        self.transport.writelines([data[:1], data[1:]])  # type: ignore[attr-defined]

    def eof_received(self) -> bool:
        return False


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))


@asynccontextmanager
async def accepting(
    secured: Secured, protocol: Any = Echo, log: Logger = NO_LOG
) -> AsyncIterator[int]:
    """Yield the port of a listener, for `WAIT_S` at most."""
    acceptor, port = Acceptor(log), bind("127.0.0.1", 0)
    acceptor.start(port, protocol, secured)
    try:
        async with asyncio.timeout(WAIT_S):
            yield port.getsockname()[1]
    finally:
        await acceptor.stop(port)


def served(certificates: Certificates, protocol: Any = Echo, **more: bool):
    files = info(certificates.server, certificates.ca, crl_file=str(certificates.crl()))
    return accepting(Secured(TlsServer(files, NO_LOG), **more), protocol)


def client_context(certificates: Certificates) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=certificates.ca)
    context.load_cert_chain(*certificates.client)
    return context


async def connect(port: int, certificates: Certificates):
    return await asyncio.open_connection("127.0.0.1", port, ssl=client_context(certificates))


async def test_echo_round_trips_any_size(certificates: Certificates) -> None:
    async with served(certificates) as port:
        reader, writer = await connect(port, certificates)
        assert await reader.readline() == b"client\n"
        for data in (b"a", BIG, b"b" * 16384, b"c" * 16385):
            writer.write(data)
            assert await reader.readexactly(len(data)) == data
        writer.close()
        await writer.wait_closed()
        assert await reader.read() == b""


@pytest.mark.parametrize("closes_at_once", [False, True])
async def test_long_write_is_encrypted_in_steps_under_backpressure(
    certificates: Certificates, closes_at_once: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps, step = [], connection.TlsConnection._encrypt
    sizes, encrypt, pauses = [], Session.encrypt, []
    monkeypatch.setattr(
        connection.TlsConnection, "_encrypt", lambda c, d: steps.append(len(d)) or step(c, d)
    )
    monkeypatch.setattr(connection, "STEP_BYTES", 100_000)
    monkeypatch.setattr(Session, "encrypt", lambda s, d: sizes.append(len(d)) or encrypt(s, d))

    class Sender(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            self.transport = transport
            transport.writelines([b"a", BIG])
            transport.write(b"z")
            pauses.append(transport.get_write_buffer_size())
            if closes_at_once:
                transport.close()

        def pause_writing(self) -> None:
            pauses.append("paused")

        def resume_writing(self) -> None:
            self.transport.close()

    async with served(certificates, Sender) as port:
        reader, writer = await connect(port, certificates)
        assert await reader.read() == b"a" + BIG + b"z"
        writer.close()
    assert pauses[:2] == ["paused", len(BIG) + 2]
    assert (max(steps), max(sizes)) == (connection.STEP_BYTES, connection.SLICE_BYTES)


async def test_handshake_works_byte_by_byte(certificates: Certificates) -> None:
    """Also the first words of the client behind the end of its handshake."""
    async with served(certificates) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = client_context(certificates).wrap_bio(incoming, outgoing, server_hostname="127.0.0.1")
        is_over = False
        while not is_over:
            try:
                tls.do_handshake()
                is_over = True
                tls.write(b"first")
            except ssl.SSLWantReadError:
                pass
            for byte in outgoing.read():
                writer.write(bytes([byte]))
                await writer.drain()
            if not is_over:
                incoming.write(await reader.read(65536))
        got = b""
        while got != b"client\nfirst":
            try:
                got += tls.read(100)
            except ssl.SSLWantReadError:
                incoming.write(await reader.read(65536))
        writer.close()


async def test_client_chooses_the_cipher(certificates: Certificates) -> None:
    """Go's clients choose the quickest that is safe."""
    wanted = ["ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-AES256-GCM-SHA384"]
    context = client_context(certificates)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    async with served(certificates) as port:
        for ciphers in (wanted, wanted[::-1]):
            context.set_ciphers(":".join(ciphers))
            _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
            assert writer.get_extra_info("cipher")[0] == ciphers[0]
            writer.close()


async def test_resumed_session_keeps_client_identity(certificates: Certificates) -> None:
    """TLS 1.2 can leave out the certificates then."""

    context = client_context(certificates)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    sessions: list[ssl.SSLSession | None] = [None]

    def ask(port: int) -> tuple[bytes, bool | None]:
        with (
            socket.create_connection(("127.0.0.1", port), WAIT_S) as plain,
            context.wrap_socket(plain, server_hostname="127.0.0.1", session=sessions[-1]) as tls,
        ):
            reported = tls.recv(100)
            sessions.append(tls.session)
            return reported, tls.session_reused

    async with served(certificates) as port:
        assert await asyncio.to_thread(ask, port) == (b"client\n", False)
        assert await asyncio.to_thread(ask, port) == (b"client\n", True)


async def test_plain_text_is_accepted_only_if_allowed(certificates: Certificates) -> None:
    for allowed in (True, False):
        async with served(certificates, allows_plain=allowed) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"GET /")
            writer.write_eof()
            answer = await reader.read()
            assert answer == (b"nobody\nGET /" if allowed else b"")
            writer.close()


async def test_aborted_handshake_is_freed_without_gc(certificates: Certificates) -> None:
    """At once: a member looks for garbage rarely, and what OpenSSL holds is 50 kB."""
    gc.collect()
    gc.disable()
    try:
        async with served(certificates) as port:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"\x16\x03\x01\x02\x00")
            writer.write_eof()
            assert await reader.read() == b""
            writer.close()
        kinds = (Handshake, TlsConnection)
        await async_wait_until(lambda: not [x for x in gc.get_objects() if isinstance(x, kinds)])
    finally:
        gc.enable()


async def test_failed_handshake_registration_spares_others(
    certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel has a limit to what can be waited for at a time."""
    register = selectors.DefaultSelector.register
    refused = []

    def refuse_once(self: selectors.DefaultSelector, *arguments: Any) -> selectors.SelectorKey:
        if len(arguments) == 3 and isinstance(arguments[2], Handshake) and not refused:
            refused.append(arguments)
            raise OSError(errno.ENOSPC, "No space left on device")
        return register(self, *arguments)

    monkeypatch.setattr(selectors.DefaultSelector, "register", refuse_once)
    async with served(certificates) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        assert await reader.read() == b""
        writer.close()
        for _ in range(HANDSHAKE_THREADS):
            reader, writer = await connect(port, certificates)
            assert await reader.readline() == b"client\n"
            writer.close()
    assert refused
