"""A file-based certificate authority that issues, renews and revokes certificates."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from enum import Enum
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvorum.errors import ConfigError
from kvorum.files.durable import replace_file
from kvorum.files.presence import path_exists
from kvorum.tls.coverage import Revocation, find_covered
from kvorum.tls.der import Outline, quoted_name
from kvorum.tls.history import Copy, History
from kvorum.tls.issuer import CLOCK_SKEW, Signer, is_signed_by, key_usage, new_key, sign_ca
from kvorum.tls.pem import SigningKey, read_certs, read_crl, read_key, write_certs, write_key
from kvorum.tls.serials import RANDOM_SERIAL_MIN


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
    issued/   a copy of each certificate that it has issued or overwritten, and of each revocation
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
        self._history = History(directory)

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
            if path_exists(path):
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
        node: str = "",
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
            node: The OU, which tells apart the nodes that share a file name and a CN.
            hosts: The DNS names and IP addresses for the SAN extension.
            usage: The extended key usage.
            days: The validity, capped at the CA's expiry.
            valid_from: The start of validity. Defaults to now.

        Raises:
            ConfigError, OSError
        """
        extensions: list[tuple[x509.ExtensionType, bool]] = [  # each with its `critical` flag
            (x509.BasicConstraints(ca=False, path_length=None), True),
            (key_usage(signs=False), True),
            (x509.ExtendedKeyUsage(usage.value), False),
        ]
        if hosts:
            extensions.append((x509.SubjectAlternativeName(map(host_name, hosts)), False))
        private = new_key()
        unit = [x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, node)] if node else []
        subject = x509.Name([*unit, *(_name(common_name) if common_name else ())])
        signed = self._signer.sign(
            subject, private.public_key(), extensions, timedelta(days=days), valid_from
        )
        self._remember(cert, signed)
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
        self._remember(cert, new)
        if key is not None and private is not None:
            write_key(key, private)
        write_certs(cert, [new])

    def renewable(self, path: Path) -> x509.Certificate:
        """Load a certificate and check that this CA can renew it.

        Raises:
            ConfigError: The CA did not sign it, or has revoked it.
            OSError
        """
        cert = self.read_own(path)
        if cert.serial_number in self.revocations():
            raise ConfigError(f"{path}: this was revoked; issue a new one")
        return cert

    def issued(self) -> list[Path]:
        """Return the unrevoked certificates in the CA's directory that it has signed.

        Raises:
            ConfigError, OSError
        """
        revoked = self.revocations()
        found = []
        for path in self._files():
            cert = read_certs(path)[0]
            if self._has_signed(cert) and cert.serial_number not in revoked:
                found.append(path)
        return found

    def revocations(self) -> dict[int, datetime]:
        """Return the dates of all revocations, by serial number.

        `ca.crl` gets carried around, so it may be missing or old. The history counts too, and so
        do this CA's other lists in the directory, such as the one that a kubeadm node has deployed.

        Raises:
            ConfigError, OSError
        """
        name = Outline(self.cert.public_bytes(Encoding.DER)).subject
        dates = _read_dates(self._history.crl_paths())
        for path in sorted(self.directory.glob("*.crl")):
            for serial, issuer, since in read_crl(path):
                # A long serial number is random, so under any CA it means the same certificate.
                if issuer == name or (path == self.crl_path and serial >= RANDOM_SERIAL_MIN):
                    dates.setdefault(serial, since)
                elif path == self.crl_path:  # signed by this CA, it would mean another certificate
                    raise ConfigError(
                        f"{path}: it has a list of another CA, {quoted_name(issuer)}; move that "
                        "list to a file of its own"
                    )
        return dates

    def reconcile_revocations(self) -> None:
        """Give both the history and `ca.crl` the revocations that they lack.

        Raises:
            ConfigError, OSError
        """
        dates = self.revocations()
        self._record(dates)
        if dates.keys() - _read_dates(filter(path_exists, [self.crl_path])):
            self._write_crl(dates)

    def revoke(self, paths: Iterable[Path]) -> Revocation:
        """Add certificates to `ca.crl`, with the others that they cover (`tls.coverage`).

        That includes those that have expired, or whose CA was removed: they may still have open
        connections. Without `paths`, the list is only signed again.

        Raises:
            ConfigError, OSError
        """
        named = [Copy(self.read_own(path), path, path.name) for path in paths]
        dates, now = self.revocations(), datetime.now(UTC)
        revoked, others = self._find_covered(named, dates) if named else ({}, {})
        dates = {cert.serial_number: now for cert in revoked} | dates  # an earlier date stays
        self._record(dates)
        self._write_crl(dates)
        spared = {  # the unrevoked certificates of the same file names that are still valid
            cert: path
            for cert, path in others.items()
            if cert.serial_number not in dates
            and cert.not_valid_after_utc > now
            and self._has_signed(cert)
        }
        return Revocation(revoked, spared)

    def _find_covered(self, named: Sequence[Copy], dates: Mapping[int, datetime]) -> Revocation:
        files = (Copy(read_certs(path)[0], path, path.name) for path in self._files())
        current = [one for one in files if self._has_signed(one.cert)]
        return find_covered(named, current, self._history.copies(), dates)

    def _record(self, dates: Mapping[int, datetime]) -> None:
        """Add the revocations that the history lacks to it, as one signed list."""
        recorded = _read_dates(self._history.crl_paths())
        if new := {serial: since for serial, since in dates.items() if serial not in recorded}:
            self._history.add_crl(self._signer.sign_crl(new))

    def _write_crl(self, dates: dict[int, datetime]) -> None:
        # DER, not PEM: with a PEM CRL, stock members from 3.6 on reject every client.
        replace_file(self.crl_path, self._signer.sign_crl(dates).public_bytes(Encoding.DER))

    def _remember(self, path: Path, new: x509.Certificate) -> None:
        """Add the old and new certificate to `issued/`. Call it first, so a crash loses neither."""
        with suppress(ConfigError):  # there is no old certificate, or none of this CA
            self._history.add(path.name, self.read_own(path))
        self._history.add(path.name, new)

    def _files(self) -> list[Path]:
        """Return the certificate files that belong to the directory, without the CA's."""
        beside = [path for path in sorted(self.directory.glob("*.crt")) if path != self.cert_path]
        above = self.directory.parent / f"{APISERVER}.crt"
        return [*beside, above] if path_exists(above) else beside

    def _has_signed(self, cert: x509.Certificate) -> bool:
        return any(is_signed_by(cert, one) for one in self.trusted)

    def read_own(self, path: Path) -> x509.Certificate:
        """Load a certificate that this CA has signed. Raises ConfigError."""
        cert = read_certs(path)[0]
        if cert in self.trusted:
            raise ConfigError(f"{path}: this is the CA itself; `rotate-ca` replaces it")
        if not self._has_signed(cert):
            raise ConfigError(f"{path}: this was not signed by {self.cert_path}")
        return cert


def _read_dates(crl_paths: Iterable[Path]) -> dict[int, datetime]:
    return {entry.serial: entry.since for path in crl_paths for entry in read_crl(path)}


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
