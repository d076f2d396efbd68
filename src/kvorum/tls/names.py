"""Hostname and peer address verification against a certificate's SANs.

Source: Go crypto/x509 (VerifyHostname), etcd client/pkg/transport; checked against 3.5.1 and 3.6.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvorum.network.resolving import canonical_address
from kvorum.tls.serials import Serials
lazy from kvorum.tls.der import Cert

_HOST_NAME: Final = re.compile(r"\w[\w-]*(\.\w[\w-]*)*", re.ASCII)
_DOMAIN: Final = re.compile(r"[!-\-/-~]+(\.[!-\-/-~]+)*")
_URI: Final = re.compile(
    r"(?:(?P<scheme>[a-z][a-z\d+.-]*):)?(?://(?:(?P<user>[^/?#]*)@)?(?P<host>[^/?#]*))?"
    r"(?P<path>[^?#]*)[^#]*(?P<fragment>.*)",
    re.ASCII | re.IGNORECASE | re.DOTALL,
)
_URI_USER: Final = re.compile(r"[\w.:~!$&'()*+,;=%@-]*", re.ASCII)
_URI_HOST: Final = re.compile(r"(\[[^\]]*\]|([\w.~!$&'()*+,;=<>\"\]-]|%25)*)(:\d*)*", re.ASCII)
_BAD_ESCAPE: Final = re.compile(r"%(?![\da-fA-F]{2})")
MAX_ERROR_BYTES: Final = 512
"""Of an error message that quotes the remote side."""
_NO_SERIALS: Final = Serials()


class PeerIdentity(NamedTuple):
    """The identity in a verified certificate."""

    common_name: str = ""
    dns_names: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    """IP addresses in canonical form."""
    serials: Serials = _NO_SERIALS
    """Of the certificate's chain. A CRL that revokes any of them rejects its holder, the peer."""

    @staticmethod
    def of(cert: Cert, serials: Serials = _NO_SERIALS) -> PeerIdentity:
        addresses = tuple(map(canonical_address, cert.addresses))
        return PeerIdentity(cert.common_name, cert.dns_names, addresses, serials)

    def missing_names(self, cns: Sequence[str], hostnames: Sequence[str]) -> Sequence[str]:
        """Apply `--peer-cert-allowed-*`. Return () if it passes, else the names it needs one of."""
        if cns and self.common_name not in cns:
            return cns
        return () if any(map(self.matches_host, hostnames)) else hostnames

    def matches_host(self, host: str) -> bool:
        """Return whether the certificate is valid for a host name or IP address."""
        address = canonical_address(host.removeprefix("[").removesuffix("]"))
        if address:
            return address in self.addresses
        return any(_covers(name, host) for name in self.dns_names)

    def check_host(self, host: str) -> None:
        """Raise PermissionError unless the certificate is valid for `host`."""
        if self.matches_host(host):
            return
        names = ", ".join((*self.dns_names, *self.addresses))
        if not names and _covers(self.common_name, host):
            raise PermissionError(
                "certificate relies on legacy Common Name field, use SANs instead"
            )
        shown = clipped(names or "no host", MAX_ERROR_BYTES // 2)
        raise PermissionError(f"certificate is valid for {shown}, not {host}")


def clipped(text: str, limit: int = MAX_ERROR_BYTES) -> str:
    """Return `text` with its control characters escaped, cut to `limit` bytes."""
    escaped = "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text[: limit + 1]).encode()
    if len(escaped) > limit:
        escaped = escaped[: limit - 3] + b"..."
    return escaped.decode(errors="ignore")


def is_domain(text: str) -> bool:
    """Return whether Go takes `text` for a domain: labels of visible ASCII characters."""
    return bool(_DOMAIN.fullmatch(text))


def is_uri(text: str) -> bool:
    """Return whether Go parses `text` as the URI of a SAN. Source: Go net/url."""
    parts = _URI.fullmatch(text)
    assert parts is not None
    scheme, user, host, path, fragment = parts.groups("")
    if not (text.isascii() and text.partition("#")[0].isprintable()):
        return False
    if parts["host"] is None and not path.startswith("/"):
        if scheme:
            path = ""  # opaque, as in urn:x
        elif ":" in path.partition("/")[0]:
            return False
    return bool(
        _URI_USER.fullmatch(user)
        and _URI_HOST.fullmatch(host)
        and (not host or is_domain(host))
        and not any(map(_BAD_ESCAPE.search, (user, path, fragment)))
    )


UNVERIFIED: Final = PeerIdentity()
"""Of a peer without a verified certificate. Compare with `is`: a certificate may have no names."""


def names_to_look_up(holder: PeerIdentity, address: str) -> tuple[str, ...]:
    """Check a peer's address against its certificate, without DNS.

    Returns:
        The DNS names that must still be resolved, or none if the address is accepted.

    Raises:
        PermissionError: The certificate has only other IP addresses.
    """
    if not (holder.dns_names or holder.addresses) or holder.matches_host(address):
        return ()
    if not holder.dns_names:
        known = ", ".join(holder.addresses)
        raise PermissionError(f"x509: certificate is valid for {known}, not {address}")
    return holder.dns_names


def _covers(pattern: str, host: str) -> bool:
    """Return whether a DNS SAN matches `host`. A wildcard matches the first label."""
    if not host.isascii() or host in {"", "."}:
        return False
    pattern, host = pattern.lower(), host.lower()
    name = host.removesuffix(".")
    if not (_HOST_NAME.fullmatch(name) and _HOST_NAME.fullmatch(pattern.removeprefix("*."))):
        return pattern == host
    return pattern in {name, "*." + name.partition(".")[2]}
