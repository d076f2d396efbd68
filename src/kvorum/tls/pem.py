"""Files of certificates and keys. An error names the file and never tells its content."""

from __future__ import annotations

import re
from datetime import datetime
from pathlib import Path
from typing import TypeAlias

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)

from kvorum.durable import replace_file
from kvorum.errors import ConfigError

KEY_MODE = 0o600
_PEM_CRL_START = re.compile(rb"(?=-----BEGIN X509 CRL-----)")

SigningKey: TypeAlias = (
    ec.EllipticCurvePrivateKey
    | rsa.RSAPrivateKey
    | ed25519.Ed25519PrivateKey
    | ed448.Ed448PrivateKey
)


def read_certs(path: Path) -> list[x509.Certificate]:
    """The certificates in a file: at least one.

    Raises:
        ConfigError, OSError
    """
    try:
        certs = x509.load_pem_x509_certificates(path.read_bytes())
    except ValueError:
        raise ConfigError(f"{path}: this is no certificate in PEM form") from None
    for cert in certs:
        _check_readable(cert, str(path))
    return certs


def parse_cert(content: bytes, source: str) -> x509.Certificate:
    """A certificate as a server shows it (DER); `source` is for the error.

    Raises:
        ConfigError
    """
    try:
        cert = x509.load_der_x509_certificate(content)
    except ValueError as error:
        raise ConfigError(f"{source}: the certificate is malformed: {error}") from None
    _check_readable(cert, source)
    return cert


def _check_readable(cert: x509.Certificate, source: str) -> None:
    """Refuse a certificate parts of which cannot be read: they are parsed when they are looked at.

    Raises:
        ConfigError
    """
    try:
        cert.public_key()
        assert cert.extensions is not None
    except (ValueError, UnsupportedAlgorithm, x509.DuplicateExtension) as error:
        raise ConfigError(f"{source}: the certificate is malformed: {error}") from None


def write_certs(path: Path, certs: list[x509.Certificate]) -> None:
    replace_file(path, b"".join(cert.public_bytes(Encoding.PEM) for cert in certs))


def read_crl(path: Path) -> dict[int, datetime]:
    """Serial numbers of revoked certificates, and since when they are; none without a file.

    A PEM file may hold several lists, one for each CA.

    Raises:
        ConfigError, OSError
    """
    try:
        content = path.read_bytes()
    except FileNotFoundError:
        return {}
    blocks = _PEM_CRL_START.split(content)[1:]
    try:
        crls = list(map(x509.load_pem_x509_crl, blocks)) or [x509.load_der_x509_crl(content)]
    except ValueError:
        raise ConfigError(f"{path}: this is no list of revoked certificates") from None
    return {one.serial_number: one.revocation_date_utc for crl in crls for one in crl}


def read_key(path: Path) -> SigningKey:
    """A private key.

    Raises:
        ConfigError, OSError
    """
    try:
        key = load_pem_private_key(path.read_bytes(), password=None)
    except TypeError:
        raise ConfigError(f"{path}: the key is encrypted; decrypt it first") from None
    except (ValueError, UnsupportedAlgorithm):
        raise ConfigError(f"{path}: this is no private key in PEM form") from None
    if not isinstance(key, SigningKey):
        raise ConfigError(f"{path}: a key of this kind signs nothing")
    return key


def write_key(path: Path, key: SigningKey) -> None:
    """Only the owner of the file may read it."""
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    replace_file(path, pem, mode=KEY_MODE)


def key_path_of(cert: Path) -> Path:
    """Where the key of a certificate is: `a.key` for `a.crt`, `a-key.pem` for `a.pem`."""
    if cert.suffix == ".pem":
        return cert.with_name(f"{cert.stem}-key.pem")  # as the program cfssl names them
    return cert.with_suffix(".key")
