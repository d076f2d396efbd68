"""Certificate path validation by OpenSSL, on stand-in copies of the certificates.

OpenSSL validates only paths that it builds itself, and its builder fails where Go's succeeds: it
takes the first CA with a matching name, requires matching key identifiers, and treats a certificate
with its CA's subject as self-signed. No option changes that. So after the signatures have been
verified, OpenSSL gets stand-ins: each has a unique name, a throwaway key, and its original's
validity and constraints. Whatever Go ignores (a leaf's key usage, Netscape types, constraints on
subjects) is omitted.

Source: Go crypto/x509 (verify.go, constraints.go).
"""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Final
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ed25519
from OpenSSL import crypto

from kvorum.network.resolving import canonical_address
from kvorum.tls import der
from kvorum.tls.der import Cert, Element
from kvorum.tls.names import is_domain, is_uri

_KEY: Final = ed25519.Ed25519PrivateKey.generate()
_EARLIEST: Final = datetime(1950, 1, 1, tzinfo=UTC)
_NAME_TAGS: Final = (der.EMAIL, der.DNS_NAME, der.URI, der.IP_ADDRESS)
_EXCLUDED: Final = 0xA1
_POLICIES: Final = ("2.5.29.32", "2.5.29.33", "2.5.29.36", "2.5.29.54")
_MAY_BE_CRITICAL: Final = frozenset(
    (
        der.KEY_USAGE,
        der.ALT_NAMES,
        der.BASIC_CONSTRAINTS,
        der.NAME_CONSTRAINTS,
        der.EXTENDED_KEY_USAGE,
        "2.5.29.31",  # CRL distribution points
        *_POLICIES,
    )
)
_UNKNOWN: Final = x509.UnrecognizedExtension(x509.ObjectIdentifier("2.999"), b"")
"""Stands for a critical extension that Go does not handle, even if OpenSSL would."""


class InvalidPathError(Exception):
    """A path is invalid at `cert`. `code` is OpenSSL's error code."""

    def __init__(self, reason: str, cert: Cert, code: int = 0) -> None:
        super().__init__(reason)
        self.cert = cert
        self.code = code


def validate(path: Sequence[Cert], now: datetime) -> None:
    """Validate a path from a leaf to a trust anchor, except for signatures and purpose.

    Raises:
        InvalidPathError
    """
    standins = []
    for depth, cert in enumerate(path):
        try:
            standins.append(_standin(path, depth))
        except ValueError as error:
            raise InvalidPathError(str(error), cert) from None
    store = crypto.X509Store()
    store.add_cert(standins[-1])
    store.set_time(now)
    store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN | crypto.X509StoreFlags.POLICY_CHECK)
    try:
        crypto.X509StoreContext(store, standins[0], standins[1:-1]).verify_certificate()
    except crypto.X509StoreContextError as error:
        code, depth, reason = error.errors
        raise InvalidPathError(reason, path[min(depth, len(path) - 1)], code) from None


def _standin(path: Sequence[Cert], depth: int) -> crypto.X509:
    """Build the stand-in of `path[depth]`, named after its depth. The leaf has depth 0."""
    cert = path[depth]
    if not depth or cert is not path[-1]:  # all but a CA that is the trust anchor
        _check_names(cert)
    subject, issuer = (
        x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, str(number))])
        for number in (depth, depth + 1)
    )
    builder = x509.CertificateBuilder(issuer, subject, _KEY.public_key(), serial_number=1)
    builder = builder.not_valid_before(max(cert.valid_from, _EARLIEST))
    builder = builder.not_valid_after(cert.valid_until)
    if depth:
        # A v1 certificate has no CA flag. Go accepts it as a CA only if it is a trust anchor.
        is_ca = cert.is_ca or (cert.version == 1 and cert is path[-1])
        limit = min(cert.path_length, len(path)) if is_ca and cert.path_length is not None else None
        builder = builder.add_extension(x509.BasicConstraints(is_ca, limit), critical=True)
    for oid, value in _copied_extensions(path, depth):
        extension = x509.UnrecognizedExtension(x509.ObjectIdentifier(oid), value)
        builder = builder.add_extension(extension, critical=False)
    if any(
        critical and not _is_handled(cert, oid) for oid, (critical, _) in cert.extensions.items()
    ):
        builder = builder.add_extension(_UNKNOWN, critical=True)
    try:
        return crypto.X509.from_cryptography(builder.sign(_KEY, algorithm=None))
    except crypto.Error:
        raise ValueError("malformed extension") from None


def _check_names(cert: Cert) -> None:
    """Raise ValueError for a SAN that Go cannot parse."""
    for tag, value in cert.members(der.ALT_NAMES):
        text = value.decode("latin-1")
        if (tag == der.URI and not is_uri(text)) or (tag == der.EMAIL and not text.isascii()):
            raise ValueError(f"cannot parse the name {text!r}")


def _is_handled(cert: Cert, oid: str) -> bool:
    """Return whether Go understands an extension, so that it may be critical."""
    if oid == der.ALT_NAMES:
        return any(name.tag in _NAME_TAGS for name in cert.members(oid))
    if oid == der.NAME_CONSTRAINTS:
        return all(name.tag in _NAME_TAGS for _, name in _constraints(cert))
    return oid in _MAY_BE_CRITICAL


def _copied_extensions(path: Sequence[Cert], depth: int) -> Iterator[tuple[str, bytes]]:
    cert = path[depth]
    yield from ((oid, cert.extensions[oid].value) for oid in _POLICIES if oid in cert.extensions)
    if depth and (usage := cert.extensions.get(der.KEY_USAGE)):
        (bits,) = der.split(usage.value)
        if any(bits.value[1:]):  # no bit at all is no restriction
            yield der.KEY_USAGE, usage.value
    if depth and (subtrees := b"".join(_subtrees(cert))):
        yield der.NAME_CONSTRAINTS, Element(der.SEQUENCE, subtrees).encode()
    above = [(kind, name) for ca in path[depth + 1 :] for kind, name in _constraints(ca)]
    above = [(kind, name) for kind, name in above if name.tag in _NAME_TAGS]
    if above and (names := b"".join(map(Element.encode, _constrained_names(cert, above)))):
        yield der.ALT_NAMES, Element(der.SEQUENCE, names).encode()


def _constraints(cert: Cert) -> Iterator[tuple[int, Element]]:
    """Yield each name constraint, after the tag that says "permitted" or "excluded"."""
    for kind, subtrees in cert.members(der.NAME_CONSTRAINTS):
        for subtree in der.split(subtrees):
            name, *_ = der.split(subtree.value)
            yield kind, name


def _subtrees(cert: Cert) -> Iterator[bytes]:
    """Yield the permitted and the excluded names of `cert` as DER, with the meaning of Go."""
    kinds: dict[int, list[Element]] = {}
    for kind, name in _constraints(cert):
        if name.tag in _NAME_TAGS:
            kinds.setdefault(kind, []).append(name)
        # In Go a domain includes its subdomains for these too.
        if name.tag in {der.EMAIL, der.URI} and b"@" not in name.value and name.value[:1] != b".":
            kinds[kind].append(Element(name.tag, b"." + name.value))
    for kind, names in kinds.items():
        subtrees = (Element(der.SEQUENCE, name.encode()).encode() for name in names)
        yield Element(kind, b"".join(subtrees)).encode()


def _constrained_names(cert: Cert, constraints: list[tuple[int, Element]]) -> Iterator[Element]:
    """Yield the names that must satisfy `constraints`. Raises ValueError for a malformed one."""
    excluded_hosts: dict[bytes, list[Element]] = {}
    for kind, name in constraints:
        if kind == _EXCLUDED and name.tag == der.DNS_NAME:
            excluded_hosts.setdefault(name.value.lower().partition(b".")[2], []).append(name)
    for name in cert.members(der.ALT_NAMES):
        if name.tag not in _NAME_TAGS:
            continue
        yield name
        if name.tag == der.IP_ADDRESS:
            continue
        text = name.value.decode("ascii").lower()
        host = (urlsplit(text).hostname or "") if name.tag == der.URI else text.rpartition("@")[2]
        if not is_domain(text if name.tag == der.DNS_NAME else host) or (
            name.tag == der.URI and canonical_address(host)
        ):
            raise ValueError(f"the name {text!r} cannot be matched against name constraints")
        if name.tag == der.DNS_NAME and text.startswith("*") and "." in text:
            # A wildcard also matches an excluded host.
            yield from excluded_hosts.pop(name.value.lower().partition(b".")[2], ())
