"""Which servers each kind of client accepts, and that the others never see its certificate."""

import asyncio
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
import uvloop
from OpenSSL import SSL

from kvorum.client import TlsOptions
from kvorum.client.calls.blocking import BlockingConnection
from kvorum.client.calls.dial import Dialer
from kvorum.client.calls.endpoint import parse_endpoint
from kvorum.client.calls.http import http_connection
from kvorum.client.calls.tls import ClientTls
from kvorum.logs.logger import NO_LOG
from kvorum.ops.status.http_probes import presented_certificate, probe_member
from kvorum.tls.blocking import check_handshake
from kvorum.tls.contexts import TlsClient
from kvorum.tls.der import Cert
from kvorum.tls.info import TlsInfo
from kvorum.tls.session import Session
from tests.support.chains import SERVER, Case, authority, member, name
from tests.support.ops_cli import kvorum
from tests.support.rounds import slow
from tests.unit.tls.test_session_limits import remote_context
from tests.unit.tls.test_verifier import ACCEPTED, CA, files, issued, named, usage

WAIT_S = 60.0
NETSCAPE_SGC, MICROSOFT_SGC = "2.16.840.1.113730.4.1", "1.3.6.1.4.1.311.10.3.3"
USER = replace(member(), subject=name("localhost"), extensions={})
REJECTED = {
    "CN without SANs": issued(USER),
    "CN beside an address": issued(
        replace(USER, extensions={"2.5.29.17": (None, b"\x30\6\x87\4\n\t\t\t")})
    ),
    "other name": issued(named("other.test")),
    "other CA": replace(issued(member(), authority("other")), trusted=issued(member()).trusted),
    "expired": issued(member(days=(-9, -1))),
    "SGC": issued(member().add(usage(NETSCAPE_SGC))),
    "SGC of a CA": issued(member(), authority("x").add(usage(MICROSOFT_SGC)), CA),
}


@dataclass
class Server:
    """Asks for a certificate, takes any, and answers one request with HTTP."""

    port: int
    context: SSL.Context
    garbage: bytes
    """Follows its first flight."""
    certificates: list[bytes] = field(default_factory=list)
    """Those that clients have sent."""

    def serve(self, listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                with listener.accept()[0] as client, suppress(OSError):
                    client.settimeout(WAIT_S)
                    session = Session(self.context, None)
                    try:
                        self._answer(client, session)
                    finally:
                        self.certificates += session.peer_chain()[:1]

    def _answer(self, client: socket.socket, session: Session) -> None:
        is_over, garbage = False, self.garbage
        while not is_over:
            if not (data := client.recv(65_536)):
                return
            is_over = session.handshake(data)
            if output := session.take_output():
                client.sendall(output + garbage)
                garbage = b""
        request, is_closed = session.decrypt(b"")
        while not request:
            if is_closed or not (data := client.recv(65_536)):
                return
            request, is_closed = session.decrypt(data)
        client.sendall(session.encrypt(b"HTTP/1.0 200 OK\r\n\r\nhello") + session.close())


@contextmanager
def serving(case: Case, version: str, garbage: bytes = b"") -> Iterator[Server]:
    context = remote_context(case.chain, version, case.key)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = Server(listener.getsockname()[1], context, garbage)
        thread = threading.Thread(target=server.serve, args=(listener,))
        thread.start()
        try:
            yield server
        finally:
            with socket.create_connection(listener.getsockname()) as last:
                last.shutdown(socket.SHUT_WR)
                last.recv(1)  # the earlier connections have been served
            listener.shutdown(socket.SHUT_RDWR)
            thread.join(WAIT_S)


def options_for(directory: Path, case: Case) -> TlsOptions:
    info = files(directory, replace(issued(member()), trusted=case.trusted))
    return TlsOptions(
        ca_file=info.trusted_ca_file, cert_file=info.cert_file, key_file=info.key_file
    )


async def _dial(port: int, tls: TlsOptions) -> None:
    class Leaving(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            transport.close()

        def connection_lost(self, exc: Exception | None) -> None:
            closed.set()

    closed = asyncio.Event()
    await Dialer(tls, verify=True).dial(parse_endpoint(f"localhost:{port}"), Leaving())
    await closed.wait()


def by_asyncio(port: int, tls: TlsOptions) -> None:
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(_dial(port, tls))


def by_uvloop(port: int, tls: TlsOptions) -> None:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(_dial(port, tls))


def by_http(port: int, tls: TlsOptions) -> None:
    with closing(http_connection(f"localhost:{port}", tls, verify=True, timeout_s=WAIT_S)) as http:
        http.request("GET", "/metrics")
        assert http.getresponse().read() == b"hello"


def by_member(port: int, tls: TlsOptions) -> None:
    pair = {"cert_file": tls.cert_file or "", "key_file": tls.key_file or ""}
    client = TlsClient(TlsInfo(trusted_ca_file=tls.ca_file or "", **pair), NO_LOG)
    check_handshake(("127.0.0.1", port), client.session("localhost"), WAIT_S)


Connect = Callable[[int, TlsOptions], None]
CLIENTS = pytest.mark.parametrize("connect", [by_asyncio, by_uvloop, by_http, by_member])
BOTH_VERSIONS = pytest.mark.parametrize("version", ["TLS1.3", *slow("TLS1.2")])


@CLIENTS
@BOTH_VERSIONS
@pytest.mark.parametrize("kind", REJECTED)
def test_rejected_server_gets_no_certificate(
    tmp_path: Path, kind: str, version: str, connect: Connect
) -> None:
    with serving(REJECTED[kind], version) as server, pytest.raises(OSError, match="x509: "):
        connect(server.port, options_for(tmp_path, REJECTED[kind]))
    assert not server.certificates


@CLIENTS
@pytest.mark.parametrize("kind", ["other CA", "SGC"])
def test_server_that_breaks_the_handshake_gets_no_certificate(
    tmp_path: Path, kind: str, connect: Connect
) -> None:
    with serving(REJECTED[kind], "TLS1.2", b"\x16\3\3\0\4\x63\0\0\0") as server:  # noqa: SIM117
        with pytest.raises(OSError, match=r"."):
            connect(server.port, options_for(tmp_path, REJECTED[kind]))
    assert not server.certificates


@CLIENTS
@BOTH_VERSIONS
def test_accepted_server_gets_the_certificate_once(
    tmp_path: Path, version: str, connect: Connect
) -> None:
    with_sgc = issued(member().add(usage(NETSCAPE_SGC, SERVER)))
    for case in (
        issued(member()),
        with_sgc,
        ACCEPTED["any usage"](),
        ACCEPTED["subject of the CA"](),
    ):
        with serving(case, version) as server:
            connect(server.port, options_for(tmp_path, case))
        assert [Cert(cert).common_name for cert in server.certificates] == ["member"]


@BOTH_VERSIONS
@pytest.mark.parametrize("kind", REJECTED)
def test_blocking_connection_and_probes_send_no_certificate_to_a_rejected_server(
    tmp_path: Path, kind: str, version: str
) -> None:
    case = REJECTED[kind]
    tls = options_for(tmp_path, case)
    with serving(case, version) as server:
        connection, url = (
            BlockingConnection("", "", 1000, (60, 60)),
            f"https://localhost:{server.port}",
        )
        context, address = ClientTls(tls, verify=True).context, ("127.0.0.1", server.port)
        assert not connection.dial(socket.AF_INET, address, context, "localhost", WAIT_S)
        assert "x509: " in probe_member(url, tls).problem
        assert presented_certificate(url, tls, verify=True).der == case.chain[0]
    assert not server.certificates


@pytest.mark.slow
def test_pki_show_sends_no_certificate_to_a_rejected_server(tmp_path: Path) -> None:
    case = issued(named(*(f"host-{number}.test" for number in range(400))))
    tls = options_for(tmp_path, case)
    flags = [f"--cacert={tls.ca_file}", f"--cert={tls.cert_file}", f"--key={tls.key_file}"]
    with serving(case, "TLS1.3") as server:
        done = kvorum("pki", "show", f"https://localhost:{server.port}", "--output=json", *flags)
    assert "clients reject it: certificate is valid for host-0.test" in done.stdout
    assert not server.certificates
