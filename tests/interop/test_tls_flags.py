"""The flags that restrict TLS have their effect on each port, as in stock 3.6."""

import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tests.interop.test_secured_clients import BOTH, curl, reaches_member
from tests.interop.test_secured_clusters import peer_flags
from tests.support.certificates import Certificates
from tests.support.servers import READY_DEADLINE_S, Server, start_server

pytestmark = pytest.mark.parametrize(
    "kind", ["kvorum", pytest.param("stock3.6", marks=pytest.mark.soak)]
)

AES_128, AES_256 = "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-AES256-GCM-SHA384"
TLS_13 = "TLS1.3"
WEAK = "ECDHE-ECDSA-AES128-SHA256"
"""CBC with SHA-256: Go counts it among the insecure suites (GHSA-5x4g-q5rc-36jp)."""


@contextmanager
def secured(kind: str, certificates: Certificates, *flags: str) -> Iterator[Server]:
    """A member with TLS for clients and for other members."""
    pair = certificates.server
    own = (f"--cert-file={pair.cert}", f"--key-file={pair.key}", *peer_flags(certificates))
    with start_server(
        kind, extra_flags=[*own, *flags], client_schemes=BOTH, peer_scheme="https"
    ) as server:
        yield server


def accepts(port: int, certificates: Certificates, offer: str) -> bool:
    """Whether a handshake succeeds that offers only TLS 1.3, or only these suites of TLS 1.2."""
    context = ssl.create_default_context(cafile=str(certificates.ca))
    context.load_cert_chain(*certificates.peer)
    if offer == TLS_13:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    else:
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers(offer)
    with socket.create_connection(("127.0.0.1", port), READY_DEADLINE_S) as plain:
        try:
            context.wrap_socket(plain, server_hostname="localhost").close()
        except ssl.SSLError, ConnectionResetError:
            return False
    return True


@pytest.mark.parametrize(
    ("flag", "accepted"),
    [
        ("--tls-min-version=TLS1.2", {AES_128, AES_256, TLS_13}),
        ("--tls-min-version=TLS1.3", {TLS_13}),
        ("--tls-max-version=TLS1.2", {AES_128, AES_256}),
        ("--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", {AES_128, TLS_13}),
    ],
)
def test_tls_versions_and_cipher_suites_are_enforced(
    kind: str, certificates: Certificates, flag: str, accepted: set[str]
) -> None:
    offers = (AES_128, AES_256, TLS_13, WEAK)
    with secured(kind, certificates, flag) as server:
        for port in (server.client_port, server.peer_port):
            assert {one for one in offers if accepts(port, certificates, one)} == accepted


def test_peer_crl_rejects_revoked_member(kind: str, certificates: Certificates) -> None:
    revoked = certificates.pair("revoked")
    crl = certificates.crl(revoked)
    crl.write_bytes(x509.load_pem_x509_crl(crl.read_bytes()).public_bytes(Encoding.DER))
    with secured(kind, certificates, f"--peer-crl-file={crl}") as server:
        url = f"{server.peer_url}/members"
        assert reaches_member(url, certificates.ca, certificates.peer)
        assert not reaches_member(url, certificates.ca, revoked)
        server.wait_log(' revoked"')


def test_json_gateway_works_with_separate_client_certificate(
    kind: str, certificates: Certificates
) -> None:
    """Stock's gateway connects to its own member, and the server's certificate is no client's."""
    client = certificates.client
    flags = (f"--client-cert-file={client.cert}", f"--client-key-file={client.key}")
    with secured(kind, certificates, *flags, f"--trusted-ca-file={certificates.ca}") as server:
        put = ("--data", '{"key":"aw=="}')
        _, answer = curl(f"{server.secure_url}/v3/kv/put", certificates.ca, client, *put)
        assert '"revision":"2"' in answer
