"""The files of TLS, looked at before anybody is to rely on them. An error names the file."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from tempfile import NamedTemporaryFile

from cryptography.hazmat.primitives.serialization import Encoding

from kvorum.errors import ConfigError
from kvorum.tls.inspecting import Certificate, inspect, is_current, signers
from kvorum.tls.pem import read_certs, read_crl, read_key


def check_pair(
    cert_file: str, key_file: str, *, ca_file: str = "", is_server: bool = True
) -> Certificate:
    """What a certificate says that can be used with its key.

    Args:
        cert_file: the certificate, with those of CAs between it and the trusted ones behind it.
        key_file: its key.
        ca_file: CAs that whoever gets to see it trusts; empty: nothing is known of them.
        is_server: clients get to see it, who look for the name of the host in it.

    Raises:
        ConfigError: a file is not what it should be, or nobody would accept the certificate.
    """
    if not (cert_file and key_file):
        raise ConfigError(
            f"KeyFile and CertFile must both be present[key: {key_file}, cert: {cert_file}]"
        )
    with _errors_told():
        chain = read_certs(Path(cert_file))
        trusted = read_certs(Path(ca_file)) if ca_file else None
        found = inspect(cert_file, chain, trusted)
        if is_server and not found.names:
            raise ConfigError(f"{cert_file}: it names no host (subjectAltName): clients refuse it")
        if found.problems:
            raise ConfigError(f"{cert_file}: {found.problems[0]}")
        if read_key(Path(key_file)).public_key() != chain[0].public_key():
            raise ConfigError(f"{key_file}: this is not the key of the certificate in {cert_file}")
    return found


def load_pair(context: ssl.SSLContext, cert_file: str, key_file: str, ca_file: str) -> None:
    """Let `context` show a certificate that was checked.

    If only the certificate is in its file, OpenSSL puts those of the CAs behind it that it trusts,
    and checks their signatures: in every handshake, a fifth of its work. So it gets them with it.
    `ca_file` has the CAs that `context` trusts; it is empty when that asks for no certificates.
    """
    chain = read_certs(Path(cert_file))
    known = read_certs(Path(ca_file)) if ca_file and len(chain) == 1 else []
    while found := [ca for ca in signers(chain[-1], known) if ca not in chain and is_current(ca)]:
        chain.append(max(found, key=lambda ca: ca.not_valid_after_utc))
    if len(chain) > 1:
        # OpenSSL takes them from a file alone. (Not every Python has `os.memfd_create`.)
        with suppress(OSError), NamedTemporaryFile() as file:
            file.write(b"".join(one.public_bytes(Encoding.PEM) for one in chain))
            file.flush()
            context.load_cert_chain(file.name, key_file, password="")
            return
    context.load_cert_chain(cert_file, key_file, password="")


def check_cas(ca_file: str) -> list[Certificate]:
    """What the certificates of trusted CAs say.

    Raises:
        ConfigError: there are none in the file.
    """
    with _errors_told():
        return [inspect(ca_file, [ca], None) for ca in read_certs(Path(ca_file))]


def revoked_serials(crl_file: str) -> dict[int, datetime]:
    """Serial numbers of certificates that were taken back, and since when they are.

    Raises:
        ConfigError: the file is no such list.
    """
    with _errors_told():
        Path(crl_file).stat()  # `read_crl` takes a missing file for an empty list
        return read_crl(Path(crl_file))


@contextmanager
def _errors_told() -> Iterator[None]:
    """Tell of a file that cannot be read as Go does."""
    try:
        yield
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise ConfigError(f"open {error.filename}: {reason}") from None
