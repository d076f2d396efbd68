"""OpenSSL accepts the certificates of our CA, and only for their purpose."""

import ssl
from pathlib import Path

import pytest

from kvorum.errors import ConfigError
from kvorum.tls.authority import Authority, Usage
from tests.support.certificates import Certificates, Pair
from tests.unit.tls.handshakes import handshake


@pytest.fixture
def certificates(tmp_path: Path) -> Certificates:
    return Certificates(tmp_path)


def meet(server: Pair, client: Pair, ca: Path, host: str = "127.0.0.1", **more: Path) -> str:
    """A handshake of two that trust the same CA; the client's common name."""
    return handshake(server, client, server_ca=ca, client_ca=ca, host=host, **more)


def test_both_sides_accept_issued_certificates(certificates: Certificates) -> None:
    assert meet(certificates.server, certificates.client, certificates.ca) == "client"
    assert meet(certificates.peer, certificates.peer, certificates.ca, host="::1") == "peer"


def test_certificate_is_valid_only_for_its_usage(certificates: Certificates) -> None:
    with pytest.raises(ssl.SSLCertVerificationError, match="unsuitable certificate purpose"):
        meet(certificates.server, certificates.server, certificates.ca)
    with pytest.raises(ssl.SSLCertVerificationError, match="unsuitable certificate purpose"):
        meet(certificates.client, certificates.client, certificates.ca)


def test_server_is_accepted_only_under_its_names(certificates: Certificates) -> None:
    with pytest.raises(ssl.SSLCertVerificationError, match="not valid for 'example"):
        meet(certificates.server, certificates.client, certificates.ca, host="example.org")


def test_wrong_times_and_other_authorities_are_rejected(certificates: Certificates) -> None:
    with pytest.raises(ssl.SSLCertVerificationError, match="has expired"):
        meet(certificates.server, certificates.expired, certificates.ca)
    with pytest.raises(ssl.SSLCertVerificationError, match="not yet valid"):
        meet(certificates.server, certificates.not_yet_valid, certificates.ca)
    with pytest.raises(ssl.SSLCertVerificationError, match="unable to get local issuer"):
        meet(certificates.server, certificates.other.client, certificates.ca)


def test_revoked_certificate_is_rejected_and_the_others_are_not(
    certificates: Certificates,
) -> None:
    lost = certificates.pair("lost")
    crl = certificates.crl(lost)
    assert meet(certificates.server, certificates.client, certificates.ca, crl=crl) == "client"
    with pytest.raises(ssl.SSLCertVerificationError, match="revoked"):
        meet(certificates.server, lost, certificates.ca, crl=crl)


def test_key_is_readable_only_by_owner(certificates: Certificates) -> None:
    for key in (certificates.server.key, certificates.folder / "ca" / "ca.key"):
        assert key.stat().st_mode & 0o777 == 0o600


def test_existing_authority_is_reopened_not_replaced(certificates: Certificates) -> None:
    folder = certificates.ca.parent
    with pytest.raises(ConfigError, match="already exists"):
        Authority.create(folder)
    late = Pair(folder / "late.crt", folder / "late.key")
    Authority.open(folder).issue(*late, common_name="late", usage=Usage.CLIENT)
    assert meet(certificates.server, late, certificates.ca) == "late"


def test_invalid_file_error_omits_content(certificates: Certificates) -> None:
    folder = certificates.ca.parent
    (folder / "ca.key").write_bytes(certificates.other.server.key.read_bytes())
    with pytest.raises(ConfigError, match=r"ca\.key: this is not the key of .*ca\.crt"):
        Authority.open(folder)
    (folder / "ca.key").write_text("secret")
    with pytest.raises(ConfigError, match=r"ca\.key: no PEM private key") as caught:
        Authority.open(folder)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("host", ["", "https://a", "a:2379", "a b", "ä.example"])
def test_invalid_host_is_rejected_before_writing(certificates: Certificates, host: str) -> None:
    with pytest.raises(ConfigError, match="neither an IP address nor a host name"):
        certificates.pair("wrong", hosts=[host])
    assert not (certificates.folder / "wrong.key").exists()
