"""Who a certificate is for, and whether that is who should be at the other end.

Source: Go crypto/x509 (VerifyHostname), etcd client/pkg/transport; checked against 3.5.1 and 3.6.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final, NamedTuple

_HOST_NAME: Final = re.compile(r"\w[\w-]*(\.\w[\w-]*)*", re.ASCII)


class Holder(NamedTuple):
    """What a verified certificate says about its holder."""

    common_name: str = ""
    dns_names: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    """IP addresses in their shortest form."""

    def is_called(self, host: str) -> bool:
        """Whether the certificate is good for a host: a name, or an IP address."""
        address = canonical_address(host.removeprefix("[").removesuffix("]"))
        if address:
            return address in self.addresses
        return any(_covers(name, host) for name in self.dns_names)

    def check_host(self, host: str) -> None:
        """Raise PermissionError unless the certificate is good for `host`."""
        if not self.is_called(host):
            names = ", ".join((*self.dns_names, *self.addresses)) or "no host"
            raise PermissionError(f"certificate is valid for {names}, not {host}")


def names_to_look_up(holder: Holder, address: str) -> tuple[str, ...]:
    """Check that a member comes from where its certificate says.

    Returns:
        Names that may be those of `address`; empty: the certificate is good for it.

    Raises:
        PermissionError: it is good for other addresses alone.
    """
    if not (holder.dns_names or holder.addresses) or holder.is_called(address):
        return ()
    if not holder.dns_names:
        known = ", ".join(holder.addresses)
        raise PermissionError(f"x509: certificate is valid for {known}, not {address}")
    return holder.dns_names


def is_address_of(address: str, names: Iterable[str]) -> bool:
    """Ask the system whether one of `names` is that of an address. This may take long."""
    try:
        found, aliases, _ = socket.gethostbyaddr(address)
    except OSError:
        found, aliases = "", []
    for told in (found, *aliases):
        name = told.removesuffix(".")
        if name and any(_ends_alike(pattern, name) for pattern in names):
            return True
    wanted = canonical_address(address)
    for name in names:
        if name.startswith("*."):
            continue
        try:
            places = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError):  # the second one: no host can be called so
            continue
        if any(canonical_address(str(place[4][0])) == wanted for place in places):
            return True
    return False


def _ends_alike(pattern: str, name: str) -> bool:
    return name.endswith(pattern[1:]) if pattern.startswith("*.") else name == pattern


def _covers(pattern: str, host: str) -> bool:
    """Whether a name of a certificate is that of a host; `*` stands for its first part."""
    if not host.isascii() or host in {"", "."}:
        return False
    pattern, host = pattern.lower(), host.lower()
    name = host.removesuffix(".")
    if not (_HOST_NAME.fullmatch(name) and _HOST_NAME.fullmatch(pattern.removeprefix("*."))):
        return pattern == host
    return pattern in {name, "*." + name.partition(".")[2]}


def canonical_address(text: str) -> str:
    """An IP address in its one form; empty: it is none."""
    try:
        address = ip_address(text)
    except ValueError:
        return ""
    return str(getattr(address, "ipv4_mapped", None) or address)
