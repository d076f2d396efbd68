"""Chains of certificates: renewed CAs, revocation lists, and resumed sessions."""

import ssl
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG
from kvorum.tls import verifier
from kvorum.tls.alerts import RejectedError
from kvorum.tls.contexts import TlsServer
from kvorum.tls.issuer import Signer, new_key
from kvorum.tls.pem import read_certs, read_crl, write_certs, write_key
from kvorum.tls.session import Session
from tests.support.certificates import Certificates, Pair
from tests.unit.tls.test_contexts import info, warnings_of


class Identity:
    """A name and a key, for which any number of certificates can be issued."""

    def __init__(self, name: str) -> None:
        self.name, self.key = x509.Name.from_rfc4514_string(f"CN={name}"), new_key()
        self.is_ca = name != "leaf"

    def certificate(self, issuer: Identity, days_left: int = 30) -> x509.Certificate:
        now = datetime.now(UTC)
        return (
            x509.CertificateBuilder(issuer.name, self.name, self.key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=9))
            .not_valid_after(now + timedelta(days=days_left))
            .add_extension(x509.BasicConstraints(self.is_ca, None), critical=True)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
            .sign(issuer.key, SHA256())
        )


ROOT, INTERMEDIATE, LEAF = map(Identity, ("root", "intermediate", "leaf"))


def write(
    directory: Path, chain: list[x509.Certificate], cas: list[x509.Certificate]
) -> tuple[Pair, Path]:
    pair, ca = Pair(directory / "leaf.crt", directory / "leaf.key"), directory / "cas.crt"
    write_certs(pair.cert, chain)
    write_key(pair.key, LEAF.key)
    write_certs(ca, cas)
    return pair, ca


def client_context(pair: Pair, ca: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    context.load_cert_chain(*pair)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    return context


def connect(
    server: TlsServer, context: ssl.SSLContext, session: ssl.SSLSession | None = None
) -> tuple[ssl.SSLObject, Session]:
    """Shake hands in memory. A rejection is raised once the client has read its alert."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(down, up, server_hostname="localhost", session=session)
    accepted, is_over = server.session(), False
    while not is_over:
        with suppress(ssl.SSLWantReadError):
            client.do_handshake()
        try:
            is_over = accepted.handshake(up.read())
        except RejectedError:
            down.write(accepted.take_output())
            with pytest.raises(ssl.SSLError, match=r"ALERT_(.*CERTIFICATE|UNKNOWN_CA)"):
                client.read()
            raise
        down.write(accepted.take_output())
    down.write(accepted.encrypt(b"welcome"))
    assert client.read() == b"welcome"
    return client, accepted


def test_any_valid_chain_is_accepted_in_any_ca_order(tmp_path: Path) -> None:
    expired = [ROOT.certificate(ROOT, -1), INTERMEDIATE.certificate(ROOT, -1)]
    chain = [LEAF.certificate(INTERMEDIATE), INTERMEDIATE.certificate(ROOT)]
    for cas in permutations([*expired, ROOT.certificate(ROOT)]):
        assert warnings_of(info(*write(tmp_path, chain, list(cas)), is_for_peers=True)) == []
    (warning,) = warnings_of(info(*write(tmp_path, chain, expired), is_for_peers=True))
    assert "expired on" in warning


def test_server_omits_expired_ca(tmp_path: Path) -> None:
    root = ROOT.certificate(ROOT)
    cas = [INTERMEDIATE.certificate(ROOT, -1), INTERMEDIATE.certificate(ROOT), root]
    pair, ca = write(tmp_path, [LEAF.certificate(INTERMEDIATE)], cas)
    write_certs(tmp_path / "root.crt", [root])
    server = TlsServer(info(pair, ca), NO_LOG)
    _, accepted = connect(server, client_context(pair, tmp_path / "root.crt"))
    assert accepted.holder.common_name == "leaf"


@pytest.mark.parametrize("by", ["ticket", "session id", "TLS 1.3"])
@pytest.mark.parametrize("fault", ["leaf expired", "CA expired", "CA revoked"])
def test_resumed_session_is_checked_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str, by: str
) -> None:
    class Later:
        @staticmethod
        def now(zone: Any) -> datetime:
            return datetime.now(zone) + timedelta(days=2)

    chain = [
        LEAF.certificate(INTERMEDIATE, 1 if fault == "leaf expired" else 30),
        INTERMEDIATE.certificate(ROOT, 1 if fault == "CA expired" else 30),
    ]
    pair, ca = write(tmp_path, chain, [ROOT.certificate(ROOT)])
    crl = Certificates(tmp_path).crl()
    server = TlsServer(replace(info(pair, ca), crl_file=str(crl)), NO_LOG)
    client = client_context(pair, ca)
    if by == "TLS 1.3":
        client.maximum_version = ssl.TLSVersion.TLSv1_3
    if by == "session id":
        client.options |= ssl.OP_NO_TICKET
    first, _ = connect(server, client)
    second, resumed = connect(server, client, first.session)
    assert second.session_reused
    assert resumed.holder.common_name == "leaf"

    if fault == "CA revoked":
        signed = Signer(read_certs(ca)[0], ROOT.key).sign_crl(
            {chain[1].serial_number: datetime.now(UTC)}
        )
        crl.write_bytes(signed.public_bytes(Encoding.PEM))
    else:
        monkeypatch.setattr(verifier, "datetime", Later)
    with pytest.raises(PermissionError, match=fault.split()[1]):
        connect(server, client, second.session)


def test_every_crl_in_a_file_applies(tmp_path: Path) -> None:
    authorities = [Certificates(tmp_path / name) for name in ("a", "b")]
    lists = [authority.crl(authority.client).read_bytes() for authority in authorities]
    path = tmp_path / "all.crl"
    path.write_bytes(b"a comment\n" + b"".join(lists))
    serials = {read_certs(authority.client.cert)[0].serial_number for authority in authorities}
    assert read_crl(path).keys() == serials
    path.write_bytes(b"".join(lists))
    assert read_crl(path).keys() == serials
    path.write_bytes(b"".join(lists)[:-40])
    with pytest.raises(ConfigError):
        read_crl(path)
