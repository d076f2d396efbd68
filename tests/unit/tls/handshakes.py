"""A TLS handshake in memory."""

import ssl
from pathlib import Path

from tests.support.certificates import Pair


def handshake(
    server: Pair,
    client: Pair,
    *,
    server_ca: Path,
    client_ca: Path,
    host: str = "127.0.0.1",
    crl: Path | None = None,
) -> str:
    """Both ends check each other, as strictly as OpenSSL can.

    Returns:
        The client's common name.
    """
    accepting = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(server_ca))
    accepting.load_cert_chain(*server)
    accepting.verify_mode = ssl.CERT_REQUIRED
    accepting.verify_flags |= ssl.VERIFY_X509_STRICT
    if crl is not None:
        accepting.load_verify_locations(crl)
        accepting.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
    calling = ssl.create_default_context(cafile=str(client_ca))
    calling.verify_flags |= ssl.VERIFY_X509_STRICT
    calling.load_cert_chain(*client)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        calling.wrap_bio(down, up, server_hostname=host),
        accepting.wrap_bio(up, down, server_side=True),
    ]
    for _ in range(4):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
    subject = ends[1].getpeercert()["subject"]
    return str(dict(pair for part in subject for pair in part)["commonName"])
