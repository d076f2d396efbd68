"""Files that cannot be used are refused at the start, by name and with the reason."""

import os
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from kvorum.errors import ConfigError
from kvorum.logs.logger import NO_LOG
from kvorum.tls.contexts import TlsClient, TlsServer
from kvorum.tls.info import TlsInfo
from tests.support.certificates import Certificates, Pair
from tests.support.server.fakes import recording_log

NOBODY = 65534


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))


def info(pair: Pair, ca: Path | str = "", **more: object) -> TlsInfo:
    return TlsInfo(
        cert_file=str(pair.cert), key_file=str(pair.key), trusted_ca_file=str(ca), **more
    )  # type: ignore[arg-type]


def refusal(wanted: TlsInfo, kind: type[TlsServer | TlsClient] = TlsServer) -> str:
    with pytest.raises(ConfigError) as caught:
        kind(wanted, NO_LOG)
    return str(caught.value)


def warnings_of(wanted: TlsInfo, kind: type[TlsServer | TlsClient] = TlsServer) -> list[str]:
    log, events = recording_log()
    kind(wanted, log)
    return [str(event.fields["reason"]) for event in events]


def test_valid_files_are_accepted(certificates: Certificates) -> None:
    TlsServer(info(certificates.server, certificates.ca), NO_LOG)
    TlsServer(info(certificates.peer, certificates.ca, is_for_peers=True), NO_LOG)
    TlsClient(info(certificates.peer, certificates.ca, is_for_peers=True), NO_LOG)
    TlsClient(TlsInfo(), NO_LOG)


@pytest.mark.parametrize("kind", [TlsServer, TlsClient])
def test_each_fault_names_the_file(
    certificates: Certificates, tmp_path: Path, kind: type[TlsServer | TlsClient]
) -> None:
    good, nothing, text = certificates.peer, tmp_path / "nothing", tmp_path / "text"
    text.write_text("no PEM")
    encrypted = tmp_path / "encrypted.key"
    key = load_pem_private_key(good.key.read_bytes(), None)
    encryption = BestAvailableEncryption(b"secret")
    encrypted.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption))

    def reported(pair: Pair, ca: Path | str = "", **more: object) -> str:
        return refusal(info(pair, ca, **more), kind)

    assert reported(Pair(nothing, good.key)) == f"open {nothing}: no such file or directory"
    assert reported(Pair(good.cert, nothing)) == f"open {nothing}: no such file or directory"
    assert reported(good, nothing) == f"open {nothing}: no such file or directory"
    assert reported(Pair(text, good.key)).startswith(f"{text}: no PEM certificate")
    assert reported(good, text).startswith(f"{text}: no PEM certificate")
    assert reported(Pair(good.cert, text)).startswith(f"{text}: no PEM private key")
    assert reported(Pair(good.cert, encrypted)).startswith(f"{encrypted}: the key is encrypted")
    assert "it expired on" in reported(certificates.expired)
    assert "not valid before" in reported(certificates.not_yet_valid)
    other = certificates.other
    assert reported(Pair(good.cert, other.peer.key)).startswith(
        f"{other.peer.key}: this is not the key"
    )
    without_key = reported(good, client_cert_file=str(good.cert))
    assert without_key == f"KeyFile and CertFile must both be present[key: , cert: {good.cert}]"
    assert reported(good, crl_file=str(nothing)) == f"open {nothing}: no such file or directory"
    assert reported(good, crl_file=str(text)).startswith(f"{text}: not a valid CRL")


@pytest.mark.parametrize("kind", [TlsServer, TlsClient])
@pytest.mark.parametrize("name", ["peer.crt", "peer.key", "ca/ca.crt", "ca.crl"])
def test_unreadable_file_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: type[TlsServer | TlsClient], name: str
) -> None:
    monkeypatch.chdir(tmp_path)  # another user cannot pass the folders above
    own = Certificates(Path())
    wanted = info(own.peer, own.ca, crl_file=str(own.crl()))
    for path in (tmp_path, *tmp_path.rglob("*")):
        path.chmod(0o755)
    kind(wanted, NO_LOG)
    Path(name).chmod(0)
    user = os.geteuid()
    os.seteuid(user or NOBODY)  # root may read every file
    try:
        reported = refusal(wanted, kind)
    finally:
        os.seteuid(user)
    assert reported == f"open {name}: permission denied"


def test_server_identity_is_loaded(certificates: Certificates) -> None:
    pair = certificates.pair("nameless", hosts=())
    assert f"{pair.cert}: it has no subjectAltName" in refusal(info(pair))
    TlsClient(info(pair), NO_LOG)


def test_old_cipher_suites_alone_are_rejected(certificates: Certificates) -> None:
    wanted = info(certificates.server, cipher_suites=("TLS_RSA_WITH_RC4_128_SHA",))
    assert refusal(wanted).startswith("--cipher-suites: OpenSSL supports none of TLS_RSA")
