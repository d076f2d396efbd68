"""A CRL ends the open connections that it lists, on both sides, and no others."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pytest

from kvorum.files.durable import replace_file
from kvorum.logs.logger import NO_LOG
from kvorum.rpc.acceptor import Acceptor
from kvorum.rpc.listener import bind
from kvorum.tls import revocation, verifier
from kvorum.tls.contexts import TlsClient, TlsServer
from kvorum.tls.dialer import open_stream
from kvorum.tls.handshakes import Secured
from kvorum.tls.info import TlsInfo
from kvorum.tls.pem import read_certs
from tests.support.certificates import Certificates, Pair
from tests.support.waiting import async_wait_until
from tests.unit.tls.test_contexts_chains import INTERMEDIATE, LEAF, ROOT, write


@pytest.fixture
def made(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Certificates:
    monkeypatch.setattr(revocation, "POLL_INTERVAL_S", 0.005)
    return Certificates(tmp_path)


def info(made: Certificates, pair: Pair, crl: Path | str = "") -> TlsInfo:
    cert, key = map(str, pair)
    return TlsInfo(cert_file=cert, key_file=key, trusted_ca_file=str(made.ca), crl_file=str(crl))


class Echo(asyncio.Protocol):
    def connection_made(self, transport) -> None:
        self.data_received = transport.write


class Link:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def echoes(self) -> bool:
        self.writer.write(b"x")
        return await self.reader.read(1) == b"x"

    async def wait_closed(self) -> None:
        await async_wait_until(self.reader.at_eof, "the connection is still open")


@asynccontextmanager
async def serving(own: TlsInfo) -> AsyncIterator:
    """Yield a function that connects. Afterwards, no task may be left."""
    acceptor, port, links = Acceptor(NO_LOG), bind("127.0.0.1", 0), []
    tasks = asyncio.all_tasks()
    acceptor.start(port, Echo, Secured(TlsServer(own, NO_LOG)))

    async def connect(client: TlsInfo) -> Link:
        host, number = port.getsockname()
        dial = partial(asyncio.get_running_loop().create_connection, host=host, port=number)
        reader = asyncio.StreamReader()
        writer = await open_stream(dial, TlsClient(client, NO_LOG).session(host), reader)
        links.append(Link(reader, writer))
        assert await links[-1].echoes()
        return links[-1]

    try:
        yield connect
    finally:
        for link in links:
            link.writer.transport.abort()
        await acceptor.stop(port)
    await async_wait_until(lambda: asyncio.all_tasks() == tasks, "a task outlives the connections")


async def test_one_task_closes_all_connections_of_a_listed_certificate(
    made: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(revocation, "CLOSES_AT_ONCE_MAX", 2)
    async with serving(info(made, made.server, made.crl())) as connect:
        tasks = asyncio.all_tasks()
        other = await connect(info(made, made.peer))
        leaked = [await connect(info(made, made.client)) for _ in range(5)]
        assert len(asyncio.all_tasks() - tasks) == 1
        made.crl(made.client)
        for link in leaked:
            await link.wait_closed()
        assert await other.echoes()


async def test_connection_outlasts_another_ca_s_entry_with_its_number(made: Certificates) -> None:
    chain = [LEAF.certificate(INTERMEDIATE, serial=2), INTERMEDIATE.certificate(ROOT, serial=1)]
    pair, cas = write(made.folder, chain, [ROOT.certificate(ROOT), *read_certs(made.ca)])
    own = replace(info(made, made.server, crl := made.crl()), trusted_ca_file=str(cas))
    async with serving(own) as connect:
        kept, witness = [await connect(info(made, one)) for one in (pair, made.client)]
        replace_file(crl, INTERMEDIATE.crl(1, read_certs(made.client.cert)[0].serial_number))
        await witness.wait_closed()
        assert await kept.echoes()
        replace_file(crl, ROOT.crl(1))
        await kept.wait_closed()


async def test_outgoing_connection_ends_when_its_server_is_listed(made: Certificates) -> None:
    async with serving(info(made, made.server)) as connect:
        link = await connect(info(made, made.peer, made.crl()))
        made.crl(made.server)
        await link.wait_closed()


async def test_polling_resumes_after_the_last_connection_has_ended(made: Certificates) -> None:
    async with serving(info(made, made.server, made.crl())) as connect:
        for pair in (made.client, made.peer):
            link = await connect(info(made, pair))
            made.crl(pair)
            await link.wait_closed()


async def test_invalid_crl_closes_nothing_until_it_is_whole(
    made: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    polls, start_call = [], revocation.start_call
    monkeypatch.setattr(revocation, "start_call", lambda call: polls.append(1) or start_call(call))
    whole = made.crl(made.client).read_bytes()
    async with serving(info(made, made.server, crl := made.crl())) as connect:
        link = await connect(info(made, made.client))
        for content in (b"", whole[:-40], whole + whole[:40], None):
            crl.unlink() if content is None else replace_file(crl, content)
            polls.clear()
            await async_wait_until(lambda: len(polls) > 1)
            assert await link.echoes()
        replace_file(crl, whole)
        await link.wait_closed()


async def test_expiry_and_removed_ca_close_nothing(
    made: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Later(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime.now(UTC) + timedelta(days=400)

    async with serving(info(made, made.server, made.crl())) as connect:
        kept, witness = [await connect(info(made, pair)) for pair in (made.client, made.peer)]
        monkeypatch.setattr(verifier, "datetime", Later)
        monkeypatch.setattr("kvorum.tls.trust.datetime", Later)
        replace_file(made.ca, made.other.ca.read_bytes())
        made.crl(made.peer)
        await witness.wait_closed()
        assert await kept.echoes()
