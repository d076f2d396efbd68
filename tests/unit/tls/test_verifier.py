"""Chains, names and files that Go accepts and OpenSSL by itself does not; and what both reject."""

import asyncio
import json
import os
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from random import Random
from typing import Any

import pytest
from cryptography import x509
from OpenSSL import SSL

from kvorum.client.calls.tls import ClientTls, TlsOptions
from kvorum.config.config import Config
from kvorum.embed.discovery_v2 import V2Discovery
from kvorum.embed.resources import find_start_error
from kvorum.errors import UnavailableError
from kvorum.logs.logger import NO_LOG, Logger
from kvorum.rpc.acceptor import Acceptor
from kvorum.rpc.listener import bind
from kvorum.tls.alerts import RejectedError
from kvorum.tls.contexts import TlsClient, TlsServer
from kvorum.tls.der import Cert
from kvorum.tls.dialer import open_stream
from kvorum.tls.handshakes import Secured
from kvorum.tls.info import TlsInfo
from kvorum.tls.trust import CLIENT_AUTH, Trust
from kvorum.tls.verifier import Verifier
from tests.support import chains
from tests.support.cases import for_each
from tests.support.chains import Case, Template, authority, encode, member, sequence
from tests.support.programs import run_program
from tests.support.rounds import rounds, slow
from tests.support.seeds import seeds
from tests.support.waiting import async_wait_until
from tests.unit.tls.test_connection import BIG, WAIT_S, Echo, accepting
from tests.unit.tls.test_contexts import warnings_of

CA = authority("ca")
VERSIONS = pytest.mark.parametrize("version", ["TLS1.2", "TLS1.3"])


def issued(leaf: Template, *cas: Template, beside: tuple[Template, ...] = ()) -> Case:
    """Return `leaf` below `cas`, the last of which is trusted, after those `beside` it."""
    path = [leaf, *(cas or [CA])]
    certs = [cert.signed_by(ca) for cert, ca in zip(path, [*path[1:], path[-1]], strict=True)]
    return Case(leaf.key, certs[:-1], [*(ca.signed_by(ca) for ca in beside), certs[-1]])


def with_raw(template: Template, oid: str, value: bytes, critical: bool | None = None) -> Template:
    return replace(template, extensions=template.extensions | {oid: (critical, value)})


def usage(*oids: str) -> x509.ExtendedKeyUsage:
    return x509.ExtendedKeyUsage(map(x509.ObjectIdentifier, oids))


def named(*names: str) -> Template:
    return member().add(x509.SubjectAlternativeName(map(x509.DNSName, names)))


def files(directory: Path, case: Case, **more: Any) -> TlsInfo:
    directory.mkdir(exist_ok=True)
    (directory / "pair").write_text(chains.certs_pem(case.chain) + chains.key_pem(case.key))
    (directory / "cas").write_text(chains.certs_pem(case.trusted))
    pair = str(directory / "pair")
    return TlsInfo(cert_file=pair, key_file=pair, trusted_ca_file=str(directory / "cas"), **more)


@asynccontextmanager
async def connected(
    server: TlsInfo, client: TlsInfo, host: str = "localhost", log: Logger = NO_LOG
) -> AsyncIterator[Callable[[bytes], Any]]:
    """Yield a function that connects, sends bytes and returns the client's name and their echo."""

    async def ask(data: bytes) -> bytes:
        connect = partial(loop.create_connection, host="127.0.0.1", port=port)
        reader = asyncio.StreamReader()
        writer = await open_stream(connect, TlsClient(client, NO_LOG).session(host), reader)
        try:
            name = await reader.readline()
            writer.write(data)
            return name + await reader.readexactly(len(data))
        finally:
            writer.close()

    loop = asyncio.get_running_loop()
    async with accepting(Secured(TlsServer(server, NO_LOG)), log=log) as port:
        yield ask


ENCIPHERS_ONLY = partial(with_raw, oid="2.5.29.15", value=encode(3, b"\5\x20"))
NO_SUBORDINATES = authority("top").add(x509.BasicConstraints(ca=True, path_length=0))
EXCLUDES_POD = authority("ca").add(x509.NameConstraints(None, [x509.DNSName("pod.store")]))
ACCEPTED: dict[str, Callable[[], Case]] = {
    "root of version 1": lambda: issued(member(), authority("ca", version=1)),
    "renewed CA behind the old": lambda: issued(member(), beside=(replace(CA, days=(-9, -1)),)),
    "two CAs of one name": lambda: issued(member(), beside=(authority("ca", "p384"),)),
    "subject of the CA": lambda: issued(member(), replace(CA, subject=member().subject)),
    "any usage": lambda: issued(member().add(usage(chains.ANY))),
    "no digitalSignature": lambda: issued(ENCIPHERS_ONLY(member("rsa1024"))),
    "Netscape type": lambda: issued(with_raw(member(), "2.16.840.1.113730.1.1", b"\3\2\6\x40")),
    "RSA of 1024 bits": lambda: issued(member("rsa1024"), authority("ca", "rsa1024")),
    "serial number 0": lambda: issued(member(serial=0), authority("x" * 70, serial=0)),
    "default spelled out": lambda: issued(member().add(usage(chains.ANY), critical=False)),
}
REJECTED: dict[str, Callable[[], Case]] = {
    "extendedKeyUsage without clientAuth": lambda: issued(member().add(usage(chains.SERVER))),
    "'ca' has an extendedKeyUsage": lambda: issued(
        member(), authority("ca").add(usage(chains.CODE))
    ),
    "it expired on": lambda: issued(member(days=(-9, -1))),
    "'ca' expired on": lambda: issued(member(), replace(CA, days=(-9, -1))),
    "excluded subtree": lambda: issued(named("*.store"), EXCLUDES_POD),
    "path length": lambda: issued(member(), CA, NO_SUBORDINATES),
    "invalid CA": lambda: issued(member(), replace(CA, version=1), authority("top")),
    "critical extension": lambda: issued(with_raw(member(), "1.2.3", encode(5), critical=True)),
    "sha1": lambda: issued(member(digest="sha1")),
    "a different CA": lambda: replace(
        issued(member(), authority("ca", "p384")), trusted=issued(member()).trusted
    ),
    "requireExplicitPolicy": lambda: issued(
        member(), with_raw(CA, "2.5.29.36", sequence(encode(0x80, b"\0"))), authority("top")
    ),
}


@VERSIONS
@pytest.mark.filterwarnings("error::UserWarning")
@pytest.mark.parametrize("kind", ACCEPTED)
async def test_members_accept_each_other(tmp_path: Path, kind: str, version: str) -> None:
    info = files(tmp_path, ACCEPTED[kind](), is_for_peers=True, max_version=version)
    assert warnings_of(info) == []
    async with connected(info, info) as ask:
        assert await ask(b"hello") == b"member\nhello"


async def test_acceptor_has_closed_unfinished_handshakes_when_it_stops(tmp_path: Path) -> None:
    acceptor, port = Acceptor(NO_LOG), bind("127.0.0.1", 0)
    acceptor.start(port, Echo, Secured(TlsServer(files(tmp_path, issued(member())), NO_LOG)))
    with socket.create_connection(port.getsockname()):
        (handshake,) = await async_wait_until(lambda: [*acceptor._handshakes], "a handshake")
        await acceptor.stop(port)
        assert handshake.client.fileno() == -1


@for_each("reason", REJECTED)
def test_invalid_chain_is_rejected(reason: str) -> None:
    case = REJECTED[reason]()
    with pytest.raises(RejectedError, match=reason):
        Verifier(Trust(map(Cert, case.trusted)), CLIENT_AUTH).verify(case.chain, is_resumed=False)


def test_remembered_verdict_needs_the_same_chain() -> None:
    case = issued(member(), CA, authority("top"))
    verifier = Verifier(Trust(map(Cert, case.trusted)), CLIENT_AUTH)
    verifier.verify(case.chain, is_resumed=False)
    with pytest.raises(RejectedError, match="not trusted"):
        verifier.verify(case.chain[:1], is_resumed=False)


@rounds(100, 600)
def test_damaged_certificate_is_rejected_and_never_crashes(count: int) -> None:
    for seed in seeds(count):
        rng = Random(seed)
        case = issued(named("a.store"), EXCLUDES_POD, authority("top"))
        verifier = Verifier(Trust(map(Cert, case.trusted)), CLIENT_AUTH)
        damaged = bytearray(case.chain[number := rng.randrange(2)])
        damaged[rng.randrange(len(damaged))] ^= rng.randrange(1, 256)
        case.chain[number] = bytes(damaged)
        with pytest.raises(RejectedError):
            verifier.verify(case.chain, is_resumed=False)
        with suppress(ValueError, RejectedError):  # trusted itself, it passes the signature check
            Trust([Cert(case.chain[number])]).verify(list(map(Cert, case.chain)))


@pytest.mark.parametrize(
    ("name", "host"),
    [("*.store", "pod.store"), ("pod.store", "pod.store."), ("*.store.test", "db_1.store.test")],
)
async def test_host_names_match_as_in_go(tmp_path: Path, name: str, host: str) -> None:
    info = files(tmp_path, issued(named(name)))
    async with connected(info, info, host) as ask:
        assert await ask(BIG) == b"member\n" + BIG
    async with connected(info, info, f"a.{host}") as ask:
        with pytest.raises(OSError, match=r"certificate is valid for \S+, not a\."):
            await ask(b"")


@pytest.mark.parametrize(("host", "sent"), [("pod.store.", b"\0\x09pod.store"), ("10.0.0.1", b"")])
def test_server_name_has_no_final_dot_and_is_no_address(host: str, sent: bytes) -> None:
    session = TlsClient(TlsInfo(is_self_signed=True), NO_LOG).session(host)
    session.handshake(b"")
    hello = session.take_output()
    assert sent in hello
    assert host.encode() not in hello


@VERSIONS
@pytest.mark.parametrize("rule", ["allowed_cns", "allowed_hostnames"])
@pytest.mark.parametrize("judge", ["server", "client"])
async def test_rejected_side_gets_an_alert(
    tmp_path: Path, version: str, rule: str, judge: str
) -> None:
    info, events = files(tmp_path, issued(member()), max_version=version), []
    sides = {"server": info, "client": info, judge: replace(info, **{rule: ("other",)})}
    async with connected(**sides, log=Logger(events.append)) as ask:
        with pytest.raises(OSError, match="certificate") as caught:
            await ask(b"")
        await async_wait_until(lambda: events)
    reported = {"client": str(caught.value), "server": events[0].fields["error"]}
    assert reported.pop(judge) == "client certificate authentication failed"
    assert list(reported.values()) == ["remote error: tls: bad certificate"]


@pytest.mark.parametrize(
    "suite", ["AES_128_GCM_SHA256", "AES_256_GCM_SHA384", "CHACHA20_POLY1305_SHA256"]
)
@pytest.mark.slow
async def test_alert_is_readable_with_each_cipher_suite(tmp_path: Path, suite: str) -> None:
    server = TlsServer(files(tmp_path, issued(member()), allowed_cns=("other",)), NO_LOG)
    async with accepting(Secured(server)) as port:
        command = ["openssl", "s_client", "-quiet", "-ciphersuites", f"TLS_{suite}"]
        command += ["-cert", server.info.cert_file, "-connect", f"127.0.0.1:{port}"]
        run = partial(subprocess.run, command, input=b"", capture_output=True, timeout=WAIT_S)
        assert b"alert bad certificate" in (await asyncio.to_thread(run)).stderr


async def test_client_that_leaves_before_its_handshake_is_not_logged(tmp_path: Path) -> None:
    events: list[Any] = []
    server = TlsServer(files(tmp_path, issued(member())), NO_LOG)
    async with accepting(Secured(server), log=Logger(events.append)) as port:
        for sent in (b"", b"\x16\3\1"):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(sent)
            writer.write_eof()
            await reader.read()
            writer.close()
    assert not events


def test_fragmented_handshake_continues_after_failed_openssl_check(tmp_path: Path) -> None:
    """OpenSSL takes the first CA of a name, here with the wrong key, and checks the signature."""
    top, right, wrong = (authority("top"), authority("ca", "rsa2048"), authority("ca", "rsa1024"))
    case = issued(member(), right, top)
    case.chain.insert(1, wrong.signed_by(top))
    info = files(tmp_path, case)
    client, server = TlsClient(info, NO_LOG).session("localhost"), TlsServer(info, NO_LOG).session()
    for _ in range(2):
        client.handshake(server.take_output())
        for byte in client.take_output():
            server.handshake(bytes([byte]))
    assert server.holder.common_name == "member"


def test_listener_prefers_the_cheaper_key_exchange(tmp_path: Path) -> None:
    server = TlsServer(files(tmp_path, issued(member())), NO_LOG).session()
    client = SSL.Connection(SSL.Context(SSL.TLS_METHOD))  # it offers ML-KEM first, as Go does
    client.set_connect_state()
    with suppress(SSL.WantReadError):
        client.do_handshake()
    server.handshake(client.bio_read(65536))
    client.bio_write(server.take_output())
    client.do_handshake()
    assert client.get_group_name() in {"x25519", "secp256r1", "secp384r1"}


@pytest.fixture
def system_ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TlsInfo:
    """A pair whose CA is only in a system directory, without a hash link."""
    info = files(tmp_path / "certs", issued(member()))
    (tmp_path / "certs" / "junk").write_text(chains.pem("CERTIFICATE", b"junk"))
    Path(info.cert_file).rename(pair := tmp_path / "pair")
    monkeypatch.setenv("SSL_CERT_DIR", f"{tmp_path}/missing:{tmp_path}/certs")
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)
    return TlsInfo(cert_file=str(pair), key_file=str(pair), client_cert_auth=True)


async def test_ca_in_a_system_directory_is_trusted(system_ca: TlsInfo) -> None:
    async with connected(system_ca, system_ca) as ask:
        assert await ask(b"") == b"member\n"
    assert len(ClientTls(TlsOptions(), verify=True).context.get_ca_certs()) == 1


async def test_discovery_over_https_uses_the_system_cas(
    system_ca: TlsInfo, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Keys(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"node": {"value": "3", "pad": "x" * 99_999}}).encode())

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(system_ca.cert_file)
    with HTTPServer(("127.0.0.1", 0), Keys) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        service = V2Discovery(Config(discovery=f"https://localhost:{server.server_port}/token"))
        try:
            assert (await service.read()).size == 3
            monkeypatch.setenv("SSL_CERT_DIR", "missing")
            with pytest.raises(UnavailableError, match="not trusted"):
                await service.read()
        finally:
            server.shutdown()


@rounds(3, 15)
def test_pem_forms_are_read_from_pipes_by_members_and_clients(count: int) -> None:
    for seed in seeds(count):
        rng = Random(seed)
        case = issued(member(rng.choice(("p256", "rsa2048", "ed25519"))))
        texts = [chains.certs_pem(certs, rng) for certs in (case.trusted, case.chain)]
        pipes = []
        for text in (*texts, chains.key_pem(case.key, rng)):
            reading, writing = os.pipe()
            os.write(writing, text.encode())
            os.close(writing)
            pipes.append(reading)
        ca, cert, key = (f"/dev/fd/{pipe}" for pipe in pipes)
        info = TlsInfo(cert_file=cert, key_file=key, trusted_ca_file=ca, is_for_peers=True)
        assert [one.common_name for one in TlsServer(info, NO_LOG).certificates()] == [
            "member",
            "ca",
        ]
        options = TlsOptions(ca_file=ca, cert_file=cert, key_file=key)
        ClientTls(options, verify=True)
        context = ClientTls(options, verify=True).context  # the pipes are empty by now
        assert context.get_ca_certs(binary_form=True) == case.trusted
        for pipe in pipes:
            os.close(pipe)


def test_preflight_reports_tls_errors(tmp_path: Path) -> None:
    def refusal(leaf: Template, **more: Any) -> str:
        pair, urls = files(tmp_path, issued(leaf)).cert_file, ("https://127.0.0.1:2379",)
        listener = {"listen_client_urls": urls, "advertise_client_urls": urls}
        return find_start_error(Config(**listener, cert_file=pair, key_file=pair, **more))

    assert find_start_error(Config()) == refusal(ENCIPHERS_ONLY(member())) == ""
    assert "it expired on" in refusal(member(days=(-9, -1)))
    assert "use an RSA, ECDSA" in refusal(member("ed448"))
    assert "lacks digitalSignature" in refusal(ENCIPHERS_ONLY(member()), tls_max_version="TLS1.2")


@pytest.mark.slow
@pytest.mark.parametrize("command", ["", *slow("grpc-proxy start", "gateway start")])
def test_python_warning_is_a_line_of_json(tmp_path: Path, command: str) -> None:
    """Each program is warned when it binds its port, which is taken, so that it ends."""
    program = (
        "import sys, warnings\n"
        "sys.addaudithook(lambda event, _: event == 'socket.bind' and warnings.warn('odd'))\n"
        "from kvorum.cli.etcd import main; main()"
    )
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        flags = [f"--listen-addr={address}", f"--endpoints={address}"]
        words = [*command.split(), *flags] if command else [f"--listen-peer-urls=http://{address}"]
        line = [sys.executable, "-W", "default::UserWarning", "-c", program, *words]
        done = run_program(*line, cwd=tmp_path)
    (warning,) = (line for line in done.stderr.splitlines() if "UserWarning" in line)
    assert json.loads(warning)["warning"] == "odd"
