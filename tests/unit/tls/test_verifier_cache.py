"""The verifier remembers a certificate only while it is valid."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

from cryptography.hazmat.primitives.serialization import Encoding

from kvorum.tls import verifier
from kvorum.tls.contexts import load_trust
from kvorum.tls.pem import read_certs
from kvorum.tls.trust import CLIENT_AUTH
from tests.support.certificates import Certificates


def test_verifier_forgets_expired_certificates(tmp_path, monkeypatch):
    certificates = Certificates(tmp_path)
    cache = verifier.Verifier(load_trust(str(certificates.ca))[0], CLIENT_AUTH)
    chains = [
        [read_certs(certificates.pair("client", days=days).cert)[0].public_bytes(Encoding.DER)]
        for days in (30, 1, 1, 1, 30)
    ]
    for chain in chains:
        cache.verify(chain, is_resumed=False)
    later = datetime.now(UTC) + timedelta(days=2)
    monkeypatch.setattr(verifier, "datetime", SimpleNamespace(now=lambda _: later))
    for _ in chains:
        cache.verify(chains[-1], is_resumed=True)
    assert len(cache._verified) == 2
    cache.verify(chains[0], is_resumed=True)
