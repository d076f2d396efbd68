"""What a certificate says, and why it will not be accepted."""

from __future__ import annotations

import stat
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvorum.errors import ConfigError
from kvorum.tls.pem import read_key
from kvorum.tls.signing import is_signed_by

RSA_BITS_MIN = 1024
"""Go refuses smaller keys."""
_USAGES = {ExtendedKeyUsageOID.SERVER_AUTH: "server", ExtendedKeyUsageOID.CLIENT_AUTH: "client"}
_CA = ("ca",)
_BROKEN_HASHES = ("md5", "sha1")
_OTHERS = stat.S_IRWXG | stat.S_IRWXO


@dataclass(frozen=True, slots=True, kw_only=True)
class Certificate:
    """What a certificate says."""

    source: str
    """File or URL."""
    common_name: str
    names: tuple[str, ...]
    """Of hosts: names and addresses."""
    usages: tuple[str, ...]
    """`server`, `client`; `ca` of a CA."""
    issuer: str
    serial: str
    valid_from: datetime
    valid_until: datetime
    problems: tuple[str, ...]
    """Why it will not be accepted; each a sentence."""

    def with_problems(self, found: Iterable[str]) -> Certificate:
        """The same with more that is wrong."""
        return replace(self, problems=(*self.problems, *found))


def inspect(
    source: str,
    chain: Sequence[x509.Certificate],
    trusted: Sequence[x509.Certificate] | None,
    *,
    revoked: Container[int] = (),
) -> Certificate:
    """What the first certificate of `chain` says, seen by somebody who trusts `trusted`.

    Args:
        source: where it was found.
        chain: the certificate, and those of CAs between it and the trusted ones.
        trusted: certificates of CAs; None: who signed it has been looked at already.
        revoked: serial numbers of certificates that were taken back.
    """
    cert = chain[0]
    found = _problems(chain, trusted)
    if cert.serial_number in revoked:
        found.append("it was revoked")
    return Certificate(
        source=source,
        common_name=_common_name(cert.subject),
        names=_hosts(cert),
        usages=_usages(cert),
        issuer=_common_name(cert.issuer),
        serial=f"{cert.serial_number:x}",
        valid_from=cert.not_valid_before_utc,
        valid_until=cert.not_valid_after_utc,
        problems=tuple(found),
    )


def key_problems(cert: x509.Certificate, key_path: Path) -> list[str]:
    """What is wrong with the key of a certificate."""
    try:
        key = read_key(key_path)
        mode = key_path.stat().st_mode
    except (ConfigError, OSError) as error:
        return [f"its key cannot be used: {error}"]
    found = []
    if key.public_key() != cert.public_key():
        found.append(f"{key_path} is the key of another certificate")
    if mode & _OTHERS:
        found.append(f"others may read {key_path}: chmod 600 {key_path}")
    return found


def _problems(
    chain: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate] | None
) -> list[str]:
    cert = chain[0]
    found = _time_problems(cert, "it")
    usages = _usages(cert)
    if not usages:
        found.append("it is good for neither servers nor clients")
    algorithm = cert.signature_hash_algorithm
    if algorithm is not None and algorithm.name in _BROKEN_HASHES:
        found.append(f"it is signed with {algorithm.name}, which is broken and refused")
    key = cert.public_key()
    if isinstance(key, rsa.RSAPublicKey) and key.key_size < RSA_BITS_MIN:
        found.append(f"its key has {key.key_size} bits, which is refused as too short")
    return [*found, *_trust_problems(chain, trusted)]


def _trust_problems(
    chain: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate] | None
) -> list[str]:
    """Follow the signatures to a trusted CA. As in a handshake, any valid one will do."""
    cert = chain[0]
    if trusted is None or cert in trusted:
        return []
    reached = [cert]
    for signed in reached:
        reached.extend(ca for ca in signers(signed, chain[1:]) if ca not in reached)
    anchors = [ca for signed in reached for ca in signers(signed, trusted)]
    if any(map(is_current, anchors)):
        return []
    if anchors:
        return _time_problems(anchors[0], f"the CA {_common_name(anchors[0].subject)!r}")
    cert = reached[-1]
    issuer = _common_name(cert.issuer)
    if any(ca.subject == cert.issuer for ca in trusted):
        return [f"it was signed by another CA that is called {issuer!r} too"]
    known = ", ".join(_common_name(ca.subject) for ca in trusted) or "none"
    return [f"it was signed by {issuer!r}, which is not trusted (trusted: {known})"]


def signers(cert: x509.Certificate, among: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Return the CAs that signed `cert`. There are several if one was renewed with its key."""
    # A certificate of version 1 has no extensions, so it cannot say that it is a CA.
    cas = (ca for ca in among if _usages(ca) == _CA or ca.version is x509.Version.v1)
    return [ca for ca in cas if is_signed_by(cert, ca)]


def is_current(cert: x509.Certificate) -> bool:
    """Whether the present is within its validity period."""
    return not _time_problems(cert, "it")


def _time_problems(cert: x509.Certificate, subject: str) -> list[str]:
    now = datetime.now(UTC)
    if now > cert.not_valid_after_utc:
        return [f"{subject} has expired on {cert.not_valid_after_utc:%F %T} UTC"]
    if now < cert.not_valid_before_utc:
        return [f"{subject} is valid only from {cert.not_valid_before_utc:%F %T} UTC on"]
    return []


def _common_name(name: x509.Name) -> str:
    found = name.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(found[0].value) if found else name.rfc4514_string()


def _hosts(cert: x509.Certificate) -> tuple[str, ...]:
    try:
        names = cert.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    addresses = map(str, names.get_values_for_type(x509.IPAddress))
    return (*names.get_values_for_type(x509.DNSName), *addresses)


def _usages(cert: x509.Certificate) -> tuple[str, ...]:
    extensions = cert.extensions
    try:
        if extensions.get_extension_for_class(x509.BasicConstraints).value.ca:
            return _CA
    except x509.ExtensionNotFound:
        pass  # it is no CA
    try:
        usages = extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return tuple(_USAGES.values())  # it is good for everything
    if ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in usages:
        return tuple(_USAGES.values())
    return tuple(_USAGES[usage] for usage in usages if usage in _USAGES)
