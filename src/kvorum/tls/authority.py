"""A file-based certificate authority that issues, renews and revokes certificates."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from enum import Enum
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvorum.durable import replace_file
from kvorum.errors import ConfigError
from kvorum.tls.issuer import CLOCK_SKEW, Signer, is_signed_by, key_usage, new_key, sign_ca
from kvorum.tls.pem import SigningKey, read_certs, read_crl, read_key, write_certs, write_key


class Usage(Enum):
    """The extended key usage of a certificate."""

    SERVER = (ExtendedKeyUsageOID.SERVER_AUTH,)
    CLIENT = (ExtendedKeyUsageOID.CLIENT_AUTH,)
    PEER = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)


APISERVER = "apiserver-etcd-client"
"""The file name of kube-apiserver's client certificate.

kubeadm keeps it in the parent of etcd's PKI directory.
"""


class Authority:
    """A CA in a directory.

    ca.crt    the trust bundle: the CA certificate, and a second one during a rotation
    ca.key    the private key
    ca.crl    the certificate revocation list
    """

    def __init__(
        self, directory: Path, trusted: Sequence[x509.Certificate], key: SigningKey
    ) -> None:
        """Use `open` or `create`. One of `trusted` is the certificate of `key`."""
        self.directory = directory
        self.cert_path, self.crl_path = directory / "ca.crt", directory / "ca.crl"
        self.trusted = trusted
        """The certificates in `ca.crt`."""
        public = key.public_key()
        self.cert = next(cert for cert in trusted if cert.public_key() == public)
        self._signer = Signer(self.cert, key)

    @classmethod
    def create(
        cls, directory: Path, *, common_name: str = "etcd-ca", days: int = 3650
    ) -> Authority:
        """Create a CA in `directory`, which must not contain one.

        Raises:
            ConfigError, OSError
        """
        cert_path, key_path = directory / "ca.crt", directory / "ca.key"
        for path in (cert_path, key_path):
            if path.exists():
                raise ConfigError(f"{path} already exists: choose another directory, or remove it")
        key = new_key()
        cert = sign_ca(_name(common_name), key, timedelta(days=days))
        directory.mkdir(parents=True, exist_ok=True)
        write_key(key_path, key)
        write_certs(cert_path, [cert])
        return cls(directory, [cert], key)

    @classmethod
    def open(cls, directory: Path, *, key_name: str = "ca.key") -> Authority:
        """Load the CA in `directory`.

        Raises:
            ConfigError, OSError
        """
        cert_path, key_path = directory / "ca.crt", directory / key_name
        trusted, key = read_certs(cert_path), read_key(key_path)
        if all(cert.public_key() != key.public_key() for cert in trusted):
            raise ConfigError(f"{key_path}: this is not the key of {cert_path}")
        return cls(directory, trusted, key)

    def issue(
        self,
        cert: Path,
        key: Path,
        *,
        common_name: str,
        hosts: Sequence[str] = (),
        usage: Usage = Usage.PEER,
        days: int = 365,
        valid_from: datetime | None = None,
    ) -> None:
        """Generate a key and issue a certificate for it, overwriting existing files.

        Args:
            cert: The certificate file.
            key: The key file, which gets mode 0600.
            common_name: The CN, which is the user name with certificate auth. May be empty.
            hosts: The DNS names and IP addresses for the SAN extension.
            usage: The extended key usage.
            days: The validity, capped at the CA's expiry.
            valid_from: The start of validity. Defaults to now.

        Raises:
            ConfigError, OSError
        """
        extensions: list[tuple[x509.ExtensionType, bool]] = [
            (x509.BasicConstraints(ca=False, path_length=None), True),
            (key_usage(signs=False), True),
            (x509.ExtendedKeyUsage(usage.value), False),
        ]
        if hosts:
            extensions.append((x509.SubjectAlternativeName(map(host_name, hosts)), False))
        private = new_key()
        subject = _name(common_name) if common_name else x509.Name([])
        signed = self._signer.sign(
            subject, private.public_key(), extensions, timedelta(days=days), valid_from
        )
        write_key(key, private)
        write_certs(cert, [signed])

    def renew(self, cert: Path, *, key: Path | None = None, days: int | None = None) -> None:
        """Reissue a certificate with the same subject and extensions, valid from now.

        Args:
            cert: The certificate file.
            key: A file for a new key. By default the key is kept.
            days: The validity. Defaults to that of the old certificate.

        Raises:
            ConfigError, OSError
        """
        old = self.renewable(cert)
        private = None if key is None else new_key()
        length = old.not_valid_after_utc - old.not_valid_before_utc - 2 * CLOCK_SKEW
        new = self._signer.sign(
            old.subject,
            old.public_key() if private is None else private.public_key(),
            [
                (one.value, one.critical)
                for one in old.extensions
                if not isinstance(
                    one.value, x509.SubjectKeyIdentifier | x509.AuthorityKeyIdentifier
                )
            ],
            length if days is None else timedelta(days=days),
        )
        if key is not None and private is not None:
            write_key(key, private)
        write_certs(cert, [new])

    def renewable(self, path: Path) -> x509.Certificate:
        """Load a certificate and check that this CA can renew it.

        Raises:
            ConfigError: The CA did not sign it, or has revoked it.
            OSError
        """
        cert = self._read_own(path)
        if cert.serial_number in read_crl(self.crl_path):
            raise ConfigError(f"{path}: this was revoked; issue a new one")
        return cert

    def issued(self) -> list[Path]:
        """Return the unrevoked certificates in the CA's directory that it has signed.

        Raises:
            ConfigError, OSError
        """
        revoked = read_crl(self.crl_path)
        beside = sorted(self.directory.glob("*.crt"))
        above = self.directory.parent / f"{APISERVER}.crt"
        found = []
        for path in [*beside, above] if above.exists() else beside:
            cert = read_certs(path)[0]
            signed = any(is_signed_by(cert, one) for one in self.trusted)
            if signed and path != self.cert_path and cert.serial_number not in revoked:
                found.append(path)
        return found

    def revoke(self, certs: Iterable[Path]) -> None:
        """Revoke certificates by adding them to `ca.crl`.

        Raises:
            ConfigError, OSError
        """
        revoked = self._serials(certs) | read_crl(self.crl_path)
        # DER, not PEM: with a PEM CRL, stock members from 3.6 on reject every client.
        replace_file(self.crl_path, self._signer.sign_crl(revoked).public_bytes(Encoding.DER))

    def _serials(self, certs: Iterable[Path]) -> dict[int, datetime]:
        now = datetime.now(UTC)
        return {self._read_own(cert).serial_number: now for cert in certs}

    def _read_own(self, path: Path) -> x509.Certificate:
        cert = read_certs(path)[0]
        if cert in self.trusted:
            raise ConfigError(f"{path}: this is the CA itself; `rotate-ca` replaces it")
        if not any(is_signed_by(cert, one) for one in self.trusted):
            raise ConfigError(f"{path}: this was not signed by {self.cert_path}")
        return cert


def _name(common_name: str) -> x509.Name:
    try:
        return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    except ValueError:
        raise ConfigError(f"common name {common_name!r} must have 1 to 64 characters") from None


def host_name(host: str) -> x509.GeneralName:
    """Convert a host to a subject alternative name.

    Raises:
        ConfigError: It is neither an IP address nor a DNS name.
    """
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        pass  # then it is a name
    if not host or not host.isascii() or set(host) & set(" /:@,"):
        raise ConfigError(f"{host!r} is neither an IP address nor a host name")
    return x509.DNSName(host)
