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
from kvorum.tls.pem import read_certs, read_crl, read_revoked, write_certs, write_key
from kvorum.tls.session import Session
from tests.support.certificates import Certificates, Pair
from tests.unit.tls.test_contexts import info, warnings_of


class Identity:
    """A name and a key, for which any number of certificates can be issued."""

    def __init__(self, name: str) -> None:
        self.name, self.key = x509.Name.from_rfc4514_string(f"CN={name}"), new_key()
        self.is_ca = name != "leaf"

    def certificate(
        self, issuer: Identity, days_left: int = 30, serial: int = 0
    ) -> x509.Certificate:
        now = datetime.now(UTC)
        return (
            x509.CertificateBuilder(issuer.name, self.name, self.key.public_key())
            .serial_number(serial or x509.random_serial_number())
            .not_valid_before(now - timedelta(days=9))
            .not_valid_after(now + timedelta(days=days_left))
            .add_extension(x509.BasicConstraints(self.is_ca, None), critical=True)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
            .sign(issuer.key, SHA256())
        )

    def crl(self, *serials: int) -> bytes:
        signed = Signer(self.certificate(self), self.key).sign_crl(
            dict.fromkeys(serials, datetime.now(UTC))
        )
        return signed.public_bytes(Encoding.PEM)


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
    assert read_revoked([path]).keys() == serials
    path.write_bytes(b"".join(lists))
    assert read_revoked([path]).keys() == serials
    path.write_bytes(b"".join(lists)[:-40])
    with pytest.raises(ConfigError):
        read_crl(path)


def is_admitted(
    directory: Path, chain: list[x509.Certificate], cas: list[x509.Certificate], crl: bytes
) -> bool:
    """The client sends exactly `chain`."""
    own = Certificates(directory / "own")
    pair, ca = write(directory, chain, [*cas, *read_certs(own.ca)])
    (path := directory / "all.crl").write_bytes(crl)
    server = TlsServer(replace(info(own.server, ca), crl_file=str(path)), NO_LOG)
    try:
        connect(server, client_context(pair, own.ca))
    except RejectedError as error:
        if "revoked" not in str(error):
            raise
        return False
    return True


SIBLING, STRANGER, UPPER = map(Identity, ("sibling", "stranger", "upper"))
LEAF_SERIAL, CA_SERIAL = 0x1001, 0x1000


@pytest.mark.parametrize("is_sent", [True, False])
@pytest.mark.parametrize(
    ("lister", "serial", "is_revoked"),
    [
        (INTERMEDIATE, LEAF_SERIAL, True),
        (INTERMEDIATE, CA_SERIAL, False),
        (ROOT, CA_SERIAL, True),
        (ROOT, LEAF_SERIAL, False),
        (ROOT, 1, False),
        (SIBLING, LEAF_SERIAL, False),
        (STRANGER, LEAF_SERIAL, True),
        (Identity("intermediate"), LEAF_SERIAL, True),  # after `rotate-ca`
    ],
)
def test_counted_serial_is_revoked_unless_another_known_ca_lists_it(
    tmp_path: Path, lister: Identity, serial: int, is_revoked: bool, is_sent: bool
) -> None:
    chain = [LEAF.certificate(INTERMEDIATE, serial=LEAF_SERIAL)]
    cas = [ROOT.certificate(ROOT, serial=1), SIBLING.certificate(SIBLING)]
    (chain if is_sent else cas).append(INTERMEDIATE.certificate(ROOT, serial=CA_SERIAL))
    assert is_admitted(tmp_path, chain, cas, lister.crl(serial)) != is_revoked


def test_random_serial_is_revoked_by_any_ca(tmp_path: Path) -> None:
    leaf, cas = LEAF.certificate(ROOT), [ROOT.certificate(ROOT), SIBLING.certificate(SIBLING)]
    assert not is_admitted(tmp_path, [leaf], cas, SIBLING.crl(leaf.serial_number))


def test_unverified_certificate_does_not_make_a_ca_known(tmp_path: Path) -> None:
    chain = [LEAF.certificate(ROOT, serial=LEAF_SERIAL), STRANGER.certificate(STRANGER)]
    assert not is_admitted(tmp_path, chain, [ROOT.certificate(ROOT)], STRANGER.crl(LEAF_SERIAL))


def test_revoked_ca_above_the_trusted_one_counts(tmp_path: Path) -> None:
    upper = UPPER.certificate(ROOT)
    cas = [ROOT.certificate(ROOT), upper, INTERMEDIATE.certificate(UPPER)]
    crl = ROOT.crl(upper.serial_number)
    assert not is_admitted(tmp_path, [LEAF.certificate(INTERMEDIATE)], cas, crl)


def test_superseded_certificate_of_a_ca_does_not_revoke_its_leaves(tmp_path: Path) -> None:
    old, new = INTERMEDIATE.certificate(ROOT, 10), INTERMEDIATE.certificate(ROOT, 20)
    cas, crl = [ROOT.certificate(ROOT), old, new], ROOT.crl(old.serial_number)
    assert is_admitted(tmp_path, [LEAF.certificate(INTERMEDIATE)], cas, crl)
