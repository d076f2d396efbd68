"""The check of a client's address against the DNS names in its certificate."""

import asyncio
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvorum.logs.logger import NO_LOG
from kvorum.rpc.acceptor import Acceptor
from kvorum.rpc.listener import bind
from kvorum.tls import handshakes
from kvorum.tls.address_check import is_address_of
from kvorum.tls.blocking import TlsSocket
from kvorum.tls.contexts import TlsClient, TlsServer
from kvorum.tls.handshakes import Secured
from tests.support.dns import Zone, reverse_name
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.tls.test_connection import Echo
from tests.unit.tls.test_verifier import files, issued, named

ADDRESS = "127.0.0.1"


@pytest.mark.parametrize(
    ("name", "matches"),
    [
        ("*.etcd.test", True),
        ("*.test", True),  # a suffix, unlike the wildcard for a server's name
        ("first.test", True),
        ("forward.test", True),
        ("*.first.test", False),
        ("*.forward.test", False),
        ("other.test", False),
        ("forward.test\0.other.test", False),
        ("a" * 64, False),
        ("", False),
        ("127.0.0.1", True),
        ("127.1", False),
        ("127.0.0.01", False),
        ("0x7f.1", False),
        ("2130706433", False),
        ("::ffff:127.0.0.1", False),
    ],
)
async def test_names_match_as_in_go(zone: Zone, name: str, matches: bool) -> None:
    zone.add(reverse_name(ADDRESS), "PTR", "first.test.", "second.etcd.test.")
    zone.add("forward.test", "A", "127.0.0.8", ADDRESS)
    zone.add("other.test", "A", "127.0.0.8")
    assert await is_address_of(ADDRESS, ["unknown.test", name]) is matches


async def test_system_resolver_knows_localhost() -> None:
    assert await is_address_of(ADDRESS, ["a" * 64, "localhost"])


async def test_unanswered_lookups_hide_no_later_match(zone: Zone) -> None:
    zone.resolv_conf.write_text("nameserver 127.0.0.1\noptions timeout:1\n")
    zone.silent.update((reverse_name(ADDRESS), "down.test"))
    zone.add("up.test", "A", ADDRESS)
    assert await asyncio.wait_for(is_address_of(ADDRESS, ["down.test", "up.test"]), TIMEOUT_S)


@pytest.mark.slow
async def test_clients_that_wait_for_dns_delay_no_executor_connection_or_stop(
    zone: Zone, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handshakes, "HANDSHAKE_S_MAX", 2 * TIMEOUT_S)
    zone.silent.add("scraper.test")
    info = files(tmp_path, issued(named("scraper.test")), client_cert_auth=True)
    client, count = TlsClient(info, NO_LOG), 33  # the default executor has at most 32 threads
    acceptor, secure, plain = Acceptor(NO_LOG, count), bind(ADDRESS, 0), bind(ADDRESS, 0)
    acceptor.start(secure, Echo, Secured(TlsServer(info, NO_LOG), checks_address=True))
    acceptor.start(plain, Echo)

    def connect() -> None:
        sock = stack.enter_context(socket.create_connection(secure.getsockname(), TIMEOUT_S))
        TlsSocket(sock, client.session("scraper.test"))

    with ExitStack() as stack:
        async with asyncio.timeout(TIMEOUT_S):
            for _ in range(count):
                await asyncio.to_thread(connect)
            await async_wait_until(lambda: "scraper.test" in zone.asked)
            reader, writer = await asyncio.open_connection(*plain.getsockname())
            assert await reader.readline() == b"nobody\n"
            writer.close()
            await acceptor.stop(plain)
            await acceptor.stop(secure)
    assert zone.asked.count("scraper.test") == 1
