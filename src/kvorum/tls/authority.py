"""A certificate authority in a folder: it signs certificates, and takes them back."""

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
from kvorum.tls.issuer import CLOCKS_APART, Signer, is_signed_by, key_usage, new_key, sign_ca
from kvorum.tls.pem import SigningKey, read_certs, read_crl, read_key, write_certs, write_key


class Usage(Enum):
    """Which end of a connection a certificate is good for."""

    SERVER = (ExtendedKeyUsageOID.SERVER_AUTH,)
    CLIENT = (ExtendedKeyUsageOID.CLIENT_AUTH,)
    PEER = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)


APISERVER = "apiserver-etcd-client"
"""Name of the pair with which a Kubernetes API server comes to etcd. kubeadm has it one folder
above the others."""


class Authority:
    """A CA in a folder.

    ca.crt    what everybody is to trust: its certificate; others too, while a CA is replaced
    ca.key    its key
    ca.crl    the certificates that it has taken back
    """

    def __init__(self, folder: Path, trusted: Sequence[x509.Certificate], key: SigningKey) -> None:
        """Use `open` or `create`. One of `trusted` is the certificate of `key`."""
        self.folder = folder
        self.cert_path, self.crl_path = folder / "ca.crt", folder / "ca.crl"
        self.trusted = trusted
        """The certificates in `ca.crt`."""
        public = key.public_key()
        self.cert = next(cert for cert in trusted if cert.public_key() == public)
        self._signer = Signer(self.cert, key)

    @classmethod
    def create(cls, folder: Path, *, common_name: str = "etcd-ca", days: int = 3650) -> Authority:
        """Make a CA in `folder`, which must not have one.

        Raises:
            ConfigError, OSError
        """
        cert_path, key_path = folder / "ca.crt", folder / "ca.key"
        for path in (cert_path, key_path):
            if path.exists():
                raise ConfigError(f"{path} exists already: name another folder, or remove it")
        key = new_key()
        cert = sign_ca(_name(common_name), key, timedelta(days=days))
        folder.mkdir(parents=True, exist_ok=True)
        write_key(key_path, key)
        write_certs(cert_path, [cert])
        return cls(folder, [cert], key)

    @classmethod
    def open(cls, folder: Path, *, key_name: str = "ca.key") -> Authority:
        """The CA that is in `folder`.

        Raises:
            ConfigError, OSError
        """
        cert_path, key_path = folder / "ca.crt", folder / key_name
        trusted, key = read_certs(cert_path), read_key(key_path)
        if all(cert.public_key() != key.public_key() for cert in trusted):
            raise ConfigError(f"{key_path}: this is not the key of {cert_path}")
        return cls(folder, trusted, key)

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
        """Write a new key and a certificate for it; files that are there are replaced.

        Args:
            cert: File of the certificate.
            key: File of the key; only its owner may read it.
            common_name: Who it is for: the user, when etcd takes users from certificates. Empty:
                nobody in particular.
            hosts: Names and IP addresses under which a server is reached.
            usage: What it is good for.
            days: How long it is valid; never longer than the CA.
            valid_from: Now, if it is None.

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
        """Replace a certificate by one that says the same and is valid from now on.

        Args:
            cert: File of the certificate.
            key: File that gets a new key; None: the certificate stays with its key.
            days: How long it is valid; None: as long as before.

        Raises:
            ConfigError, OSError
        """
        old = self.renewable(cert)
        private = None if key is None else new_key()
        length = old.not_valid_after_utc - old.not_valid_before_utc - 2 * CLOCKS_APART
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
        """The certificate in a file that is to be renewed.

        Raises:
            ConfigError: the CA has not signed it, or has taken it back.
            OSError
        """
        cert = self._read_own(path)
        if cert.serial_number in read_crl(self.crl_path):
            raise ConfigError(f"{path}: this was revoked; issue a new one")
        return cert

    def issued(self) -> list[Path]:
        """The certificates beside the CA that it has signed and not taken back.

        Raises:
            ConfigError, OSError
        """
        revoked = read_crl(self.crl_path)
        beside = sorted(self.folder.glob("*.crt"))
        above = self.folder.parent / f"{APISERVER}.crt"
        found = []
        for path in [*beside, above] if above.exists() else beside:
            cert = read_certs(path)[0]
            signed = any(is_signed_by(cert, one) for one in self.trusted)
            if signed and path != self.cert_path and cert.serial_number not in revoked:
                found.append(path)
        return found

    def revoke(self, certs: Iterable[Path]) -> None:
        """Take certificates back: add them to `ca.crl`.

        Raises:
            ConfigError, OSError
        """
        revoked = self._serials(certs) | read_crl(self.crl_path)
        # Not PEM: stock members take that until 3.5, and from 3.6 on let nobody in with it.
        replace_file(self.crl_path, self._signer.sign_crl(revoked).public_bytes(Encoding.DER))

    def write_crl(self, path: Path, revoked: Iterable[Path]) -> None:
        """Write a list of revoked certificates in PEM form: those in `revoked` and no others.

        Raises:
            ConfigError, OSError
        """
        crl = self._signer.sign_crl(self._serials(revoked))
        replace_file(path, crl.public_bytes(Encoding.PEM))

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
    """A host as certificates name it.

    Raises:
        ConfigError: it is neither an address nor a name.
    """
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        pass  # then it is a name
    if not host or not host.isascii() or set(host) & set(" /:@,"):
        raise ConfigError(f"{host!r} is neither an IP address nor the name of a host")
    return x509.DNSName(host)
