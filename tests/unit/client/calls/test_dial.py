"""Reaching a member: addresses, `HTTPS_PROXY`, and the certificates that Go accepts."""

import asyncio
import socket
import ssl
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import uvloop

from kvorum.cli.etcdctl.connection_errors import describe_connection
from kvorum.client import Client, ClientOptions, ConnectDeadlineError, TlsOptions
from kvorum.client.calls import dial
from kvorum.client.calls.dial import Dialer
from kvorum.client.calls.endpoint import parse_endpoint
from kvorum.client.calls.http_proxy import Proxy, proxy_for
from kvorum.client.calls.retry import Backoff
from kvorum.client.errors import ConnectionFailedError
from kvorum.http2.frames import PING, frame
from kvorum.ops.status.connection_errors import explain
from tests.support.chains import Case, authority, member
from tests.support.cycles import collect_cycles, collector_off
from tests.support.dns import Zone, black_hole
from tests.support.waiting import async_wait_until
from tests.unit.client.calls.h2_server import EchoServer
from tests.unit.client.calls.test_transport import echo
from tests.unit.client.conftest import Clock
from tests.unit.tls.test_verifier import ACCEPTED, REJECTED, files, issued, named

CASES = ACCEPTED | {kind: lambda kind=kind: issued(member(kind)) for kind in ("ed25519", "p521")}


def secured(tmp_path: Path, case: Case) -> tuple[ssl.SSLContext, TlsOptions]:
    info, context = files(tmp_path, case), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(info.cert_file)
    return context, TlsOptions(ca_file=info.trusted_ca_file)


async def dial_failure(endpoint: str, tls: TlsOptions | None = None) -> ConnectionFailedError:
    with pytest.raises(OSError, match=r".") as raised:
        await Dialer(tls, verify=True).dial(parse_endpoint(endpoint), asyncio.Protocol())
    return ConnectionFailedError(str(raised.value), endpoint)


@pytest.mark.slow
async def test_certificates_that_go_accepts_are_accepted(tmp_path: Path) -> None:
    for kind, case in CASES.items():
        print(kind)
        context, tls = secured(tmp_path, case())
        async with EchoServer().serving(ssl=context) as server:
            async with Client(server.endpoint, tls=tls) as client:
                await echo(client.transport)
            assert server.requests[0][b":scheme"] == b"https"


async def test_invalid_certificates_get_no_request(tmp_path: Path) -> None:
    untrusted = replace(issued(member()), trusted=issued(member(), authority("other")).trusted)
    for case, text, advice in (
        (untrusted, "certificate signed by unknown authority", "--cacert"),
        (REJECTED["it expired on"](), "certificate has expired or is not yet valid", "renew it"),
        (issued(named("a.test")), "certificate is valid for a.test, not 127.0.0.1", "host name"),
        (REJECTED["path length"](), "path length", "path length"),
        (REJECTED["sha1"](), "sha1|unknown authority", ""),
    ):
        context, tls = secured(tmp_path, case)
        async with EchoServer().serving(ssl=context) as server:
            failure = await dial_failure(server.endpoint, tls)
            reported = describe_connection(failure)
            assert "transport: authentication handshake failed: x509: " in reported
            assert any(part in reported for part in text.split("|"))
            assert advice in explain(failure)
            options = ClientOptions(verify_tls=False)
            async with Client(server.endpoint, tls=tls, options=options) as client:
                await echo(client.transport)
            assert [one[b":authority"] for one in server.requests] == [server.endpoint.encode()]


async def test_each_endpoint_is_verified_for_its_own_host(tmp_path: Path) -> None:
    """etcd's client checked every member against the host of the first endpoint."""
    context, tls = secured(tmp_path, issued(named("localhost")))
    async with EchoServer().serving(ssl=context) as server:
        by_name = server.endpoint.replace("127.0.0.1", "localhost")
        async with Client(["127.0.0.1:1", by_name], tls=tls) as client:
            await echo(client.transport)


@pytest.mark.parametrize(
    ("endpoint", "text"),
    [
        ("127.0.0.1:1", "dial tcp 127.0.0.1:1: connect: connection refused"),
        ("unix:///nosuch", "dial unix /nosuch: connect: no such file or directory"),
    ],
)
async def test_dial_errors_have_gos_text(endpoint: str, text: str) -> None:
    reported = describe_connection(await dial_failure(endpoint))
    assert reported == f'connection error: desc = "transport: Error while dialing {text}"'


async def test_tls_at_a_plain_port_is_explained() -> None:
    async with await asyncio.start_server(respond_400, "127.0.0.1", 0) as server:
        failure = await dial_failure(f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}")
    assert "write http:// instead" in explain(failure)


async def respond_400(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    with suppress(OSError):
        await reader.read()
    writer.close()


async def test_non_http2_server_fails_as_connect_deadline(
    monkeypatch: pytest.MonkeyPatch, clock: Clock
) -> None:
    monkeypatch.setattr(Backoff, "next_delay_s", lambda _: clock.advance(3600) or 1.0)
    async with (
        await asyncio.start_server(respond_400, "127.0.0.1", 0) as server,
        Client(f"127.0.0.1:{server.sockets[0].getsockname()[1]}") as client,
    ):
        with pytest.raises(ConnectDeadlineError, match="first frame is not SETTINGS"):
            await echo(client.transport, timeout_s=3600)


async def test_every_address_of_a_name_is_tried(zone: Zone) -> None:
    async with EchoServer().serving() as server:
        port = int(server.endpoint.partition(":")[2])
        zone.add("member.test", "A", "127.0.0.2", "127.0.0.3", "127.0.0.1")
        with black_hole("127.0.0.2", port):
            async with Client(f"member.test:{port}") as client:
                await echo(client.transport)
    zone.records.clear()
    failure = await dial_failure("member.test:1")
    assert "dialing dial tcp: lookup member.test: no such host" in describe_connection(failure)


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
@pytest.mark.parametrize("is_secured", [False, True])
async def test_write_avoids_a_connection_that_ended_while_the_loop_was_stopped(
    tmp_path: Path, new_loop: Any, is_secured: bool
) -> None:
    context, tls = secured(tmp_path, issued(member())) if is_secured else (None, None)
    loop = new_loop()
    async with EchoServer().serving(ssl=context) as server:
        client = Client(server.endpoint, tls=tls)
        for last_words in (b"", frame(PING, 0, 0, bytes(8)), b""):
            await asyncio.to_thread(loop.run_until_complete, echo(client.transport))
            server.peers[-1].transport.write(last_words)
            server.peers[-1].transport.abort()
            await server.peers[-1].closed
            await async_wait_until(
                lambda: all(c.may_be_stale for c in client.transport._channels._open)
            )
        await asyncio.to_thread(loop.run_until_complete, client.close())
        assert len(server.requests) == 3
    loop.close()


async def test_cancelled_dial_on_uvloop_leaves_no_closed_descriptor_and_no_cycle() -> None:
    """uvloop 0.21 would close the descriptor twice."""

    async def cancel_dial() -> int:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            sock = socket.create_connection(listener.getsockname())
            opening = asyncio.create_task(dial._open(sock, parse_endpoint("127.0.0.1:1"), None))
            await asyncio.sleep(0)
            opening.cancel()
            await asyncio.wait([opening])
            assert opening.cancelled()
            return sock.fileno()

    with collector_off():
        assert await asyncio.to_thread(uvloop.run, cancel_dial()) == -1
        assert "_PendingProtocol" not in collect_cycles()


async def test_https_proxy_tunnels_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(65_536):
                writer.write(data)
        writer.close()

    async def tunnel(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        if b"Proxy-Authorization: Basic dTpwQA==" not in requests[-1]:
            writer.write(b"HTTP/1.1 407 Who are you\r\n\r\n")
            writer.close()
            return
        far = await asyncio.open_connection(*server.endpoint.split(":"))
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + await far[0].read(65_536))
        await asyncio.gather(copy(reader, far[1]), copy(far[0], writer))
        ended.set()

    requests: list[bytes] = []
    ended = asyncio.Event()
    monkeypatch.setenv("NO_PROXY", "other.test")
    async with (
        EchoServer().serving() as server,
        await asyncio.start_server(tunnel, "127.0.0.1", 0) as proxy,
    ):
        address = f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        monkeypatch.setenv("HTTPS_PROXY", f"http://u:p%40@{address}")
        async with Client("member.test:2379") as client:
            await echo(client.transport)
        await ended.wait()
        monkeypatch.setenv("HTTPS_PROXY", address)
        assert "rejected CONNECT: HTTP/1.1 407" in str(await dial_failure("member.test:2379"))
    assert requests[0].startswith(b"CONNECT member.test:2379 HTTP/1.1\r\n")


@pytest.mark.parametrize(
    ("no_proxy", "direct", "proxied"),
    [
        ("", "localhost 127.0.0.2 ::1", "a.test 10.0.0.1 0.0.0.0"),
        ("*", "a.test 10.0.0.1", ""),
        ("x, A.test", "a.test b.a.test", "ba.test test"),
        (".a.test,*.b.test", "x.a.test x.b.test", "a.test b.test"),
        ("10.0.0.0/8,fd00::/8,bad/", "10.9.0.1 fd00::1", "11.0.0.1 fe80::1 a.test"),
        ("a.test:2379,b.test:1,[fd00::1]:2379,fd00::2", "a.test fd00::1 fd00::2", "b.test fd00::3"),
    ],
)
def test_no_proxy_matches_as_in_go(no_proxy: str, direct: str, proxied: str) -> None:
    environ = {"https_proxy": "proxy.test:3128", "no_proxy": no_proxy}
    assert not any(proxy_for(host, 2379, environ) for host in direct.split())
    for host in proxied.split():
        assert proxy_for(host, 2379, environ) == Proxy("proxy.test", 3128, b"")
