"""Reads and writes certificate, key and CRL files. Errors never include file contents."""

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_der_public_key,
    load_pem_private_key,
)

from kvorum.errors import ConfigError
from kvorum.files.durable import replace_file
from kvorum.tls.blocks import decode, read_certificates, read_file, read_private_key
from kvorum.tls.der import SEQUENCE, Cert, Outline, sequence
from kvorum.tls.serials import Revoked

KEY_MODE = 0o600
_CRL_BEGIN = b"-----BEGIN X509 CRL-----"
_CRL_END = b"-----END X509 CRL-----"
_CERTIFICATE_ISSUER = bytes.fromhex("0603551d1d")
"""The OID of the extension by which a CRL lists the certificates of other CAs (RFC 5280, 5.3.3)."""

_validated: deque[bytes] = deque(maxlen=16)
"""Digests of valid keys. A start loads each several times, and validating RSA takes 50 ms."""

SigningKey = (
    ec.EllipticCurvePrivateKey
    | rsa.RSAPrivateKey
    | ed25519.Ed25519PrivateKey
    | ed448.Ed448PrivateKey
)


def read_certs(path: Path) -> list[x509.Certificate]:
    """Return the certificates in a file (at least one), for signing or renewal.

    Raises:
        ConfigError
    """
    contents = read_certificates(path)
    try:
        certs = list(map(x509.load_der_x509_certificate, contents))
        for cert in certs:  # force the lazily parsed fields
            cert.public_key()
            assert cert.extensions is not None
    except (
        ValueError,
        UnsupportedAlgorithm,
        x509.DuplicateExtension,
        x509.InvalidVersion,
    ) as error:
        raise ConfigError(f"{path}: the certificate is malformed: {error}") from None
    return certs


def read_chain(path: str | Path, *, any_label: bool = False) -> list[Cert]:
    """Return the certificates in a file (at least one), for verification.

    Raises:
        ConfigError
    """
    return [parse_cert(der, str(path)) for der in read_certificates(path, any_label=any_label)]


def parse_cert(content: bytes, source: str) -> Cert:
    """Parse a DER certificate. `source` is used in the error message.

    Raises:
        ConfigError
    """
    try:
        return Cert(content)
    except ValueError as error:
        raise ConfigError(f"{source}: the certificate is malformed: {error}") from None


def write_certs(path: Path, certs: list[x509.Certificate]) -> None:
    replace_file(path, b"".join(cert.public_bytes(Encoding.PEM) for cert in certs))


class CrlEntry(NamedTuple):
    """A revocation."""

    serial: int
    issuer: bytes
    """The name of the CRL's issuer; empty if the CRL is also about other CAs."""
    since: datetime


def read_revoked(paths: Iterable[Path]) -> Revoked:
    """Return what the CRLs in some files list. Raises ConfigError."""
    revoked: dict[int, frozenset[bytes]] = {}
    for path in paths:
        for serial, issuer, _ in read_crl(path):
            revoked[serial] = revoked.get(serial, frozenset()) | {issuer}
    return revoked


def read_crl(path: Path) -> list[CrlEntry]:
    """Return the entries of a CRL. A PEM file may contain several CRLs, one per CA.

    Raises:
        ConfigError: The file is missing or is not a CRL.
    """
    content = read_file(path)
    lists = [block.content for block in decode(content) if block.label == "X509 CRL"]
    last_line = content.rpartition(b"\n")[2]
    is_cut = lists and last_line and _CRL_BEGIN.startswith(last_line)  # inside a BEGIN line
    if is_cut or not len(lists) == content.count(_CRL_BEGIN) == content.count(_CRL_END):
        raise ConfigError(f"{path}: not a valid CRL: a PEM block is malformed")
    try:
        crls = map(x509.load_der_x509_crl, lists or [content])
        return [entry for crl in crls for entry in _entries(crl)]
    except ValueError:
        raise ConfigError(f"{path}: not a valid CRL") from None


def _entries(crl: x509.CertificateRevocationList) -> list[CrlEntry]:
    signed = crl.tbs_certlist_bytes
    _algorithm, name, *_ = (field for field in sequence(signed) if field.tag == SEQUENCE)
    issuer = b"" if _CERTIFICATE_ISSUER in signed else name.value
    return [CrlEntry(one.serial_number, issuer, one.revocation_date_utc) for one in crl]


def read_key(path: Path, *, any_label: bool = False) -> SigningKey:
    """Load a private key. `any_label` accepts it under any PEM label.

    Raises:
        ConfigError, OSError
    """
    pem = read_private_key(path, any_label=any_label).encode()
    digest = sha256(pem).digest()
    is_validated = digest in _validated
    try:
        key = load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=is_validated)
    except ValueError, UnsupportedAlgorithm:
        raise ConfigError(
            f"{path}: the private key is damaged, or of an unsupported kind, such as RSA with more"
            " than two primes"
        ) from None
    if not isinstance(key, SigningKey):
        raise ConfigError(f"{path}: this type of key cannot sign")
    if not is_validated:
        _validated.append(digest)
    return key


def read_public_key(path: Path) -> PublicKeyTypes:
    """Load the first public key (PKIX or PKCS #1) or certificate's key, whatever its PEM label.

    Raises:
        ConfigError
    """
    for block in decode(read_file(path)):
        with suppress(ValueError, UnsupportedAlgorithm):
            return load_der_public_key(block.content)
        with suppress(ValueError, UnsupportedAlgorithm):
            return load_der_public_key(Outline(block.content).public_key)
    raise ConfigError(f"{path}: no PEM public key or certificate found")


def write_key(path: Path, key: SigningKey) -> None:
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    replace_file(path, pem, mode=KEY_MODE)


def key_path_of(cert: Path) -> Path:
    """Return a certificate's key path: `a.key` for `a.crt`, `a-key.pem` for `a.pem`."""
    if cert.suffix == ".pem":
        return cert.with_name(f"{cert.stem}-key.pem")  # cfssl's convention
    return cert.with_suffix(".key")
