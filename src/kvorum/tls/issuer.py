"""Signs certificates, CA certificates and CRLs."""

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes

from kvorum.errors import ConfigError
from kvorum.tls.pem import SigningKey

CLOCK_SKEW = timedelta(minutes=5)
"""Validity is extended by this at both ends, to tolerate clock skew."""

type Extension = tuple[x509.ExtensionType, bool]
"""An extension and its `critical` flag."""


class Signer:
    """A CA's certificate and its key."""

    def __init__(self, cert: x509.Certificate, key: SigningKey) -> None:
        self.cert = cert
        self._key = key

    def sign(
        self,
        subject: x509.Name,
        key: CertificatePublicKeyTypes,
        extensions: Iterable[Extension],
        length: timedelta,
        valid_from: datetime | None = None,
    ) -> x509.Certificate:
        """Sign a certificate for `key`, valid for `length` but no longer than the CA.

        Raises:
            ConfigError: The validity period would be empty.
        """
        start = valid_from or datetime.now(UTC)
        end = min(start + length, self.cert.not_valid_after_utc - CLOCK_SKEW)
        own = (self._identifier(), False)  # not critical
        return _signed(subject, self.cert.subject, key, (start, end), [own, *extensions], self._key)

    def sign_crl(self, revoked: dict[int, datetime]) -> x509.CertificateRevocationList:
        """Sign a CRL from revocation dates by serial number."""
        now = datetime.now(UTC)
        builder = (
            x509.CertificateRevocationListBuilder()
            .issuer_name(self.cert.subject)
            .last_update(now - CLOCK_SKEW)
            # A CRL that expired earlier would lock everyone out unless it was refreshed.
            .next_update(self.cert.not_valid_after_utc)
            .add_extension(self._identifier(), critical=False)
            .add_extension(x509.CRLNumber(int(now.timestamp() * 1000)), critical=False)
        )
        for serial, since in revoked.items():
            one = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(since)
            builder = builder.add_revoked_certificate(one.build())
        return builder.sign(self._key, _hash(self._key))

    def _identifier(self) -> x509.AuthorityKeyIdentifier:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())


def new_key() -> ec.EllipticCurvePrivateKey:
    """Generate a P-256 key: universally supported, with the cheapest server handshakes."""
    return ec.generate_private_key(ec.SECP256R1())


def sign_ca(subject: x509.Name, key: SigningKey, length: timedelta) -> x509.Certificate:
    """Create a self-signed CA certificate that cannot sign intermediate CAs.

    Raises:
        ConfigError: The validity period would be empty.
    """
    constraints = x509.BasicConstraints(ca=True, path_length=0)
    return sign_self(subject, key, [(constraints, True), (key_usage(signs=True), True)], length)


def sign_self(
    subject: x509.Name, key: SigningKey, extensions: Iterable[Extension], length: timedelta
) -> x509.Certificate:
    """Create a self-signed certificate.

    Raises:
        ConfigError: The validity period would be empty.
    """
    start = datetime.now(UTC)
    return _signed(subject, subject, key.public_key(), (start, start + length), extensions, key)


def is_signed_by(cert: x509.Certificate, ca: x509.Certificate) -> bool:
    try:
        cert.verify_directly_issued_by(ca)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def key_usage(*, signs: bool) -> x509.KeyUsage:
    """Return the keyUsage of a CA (`signs`) or of a leaf."""
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=signs,
        crl_sign=signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _signed(
    subject: x509.Name,
    issuer: x509.Name,
    key: CertificatePublicKeyTypes,
    period: tuple[datetime, datetime],
    extensions: Iterable[Extension],
    signing: SigningKey,
) -> x509.Certificate:
    start, end = period
    if end <= start:
        raise ConfigError(f"a certificate that is valid from {start:%F} cannot expire on {end:%F}")
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(start - CLOCK_SKEW)
        .not_valid_after(end + CLOCK_SKEW)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )
    for value, critical in extensions:
        builder = builder.add_extension(value, critical)
    return builder.sign(signing, _hash(signing))


def _hash(key: SigningKey) -> hashes.SHA256 | None:
    # Ed25519 and Ed448 have a built-in hash.
    own = isinstance(key, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    return None if own else hashes.SHA256()
