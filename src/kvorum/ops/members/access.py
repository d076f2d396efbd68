"""Keeps a new member from being easier to enter than the running ones.

A member shows only its command line, and not what variables or a configuration file give it. So
whether it requires a certificate is probed. A CRL or an allowed name cannot be probed.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from kvorum.ops.deploy.member import MEMBER_HOST, MEMBERS_ONLY, PEER_RULES
from kvorum.ops.node.command_line import flags_of
from kvorum.ops.operation.checks import Checks
from kvorum.ops.status.cluster_status import MemberView
from kvorum.ops.status.http_probes import admits_anonymous, presented_certificate
from kvorum.tls.der import Cert
from kvorum.tls.names import PeerIdentity

CHECK: Final = "tls"
"""Its name for `--skip-check`."""

_SKIP_SAN: Final = tuple(
    f"{prefix}peer-skip-client-san-verification" for prefix in ("", "experimental-")
)

Flags = Mapping[str, str]


@dataclass(frozen=True)
class Port:
    """The names of the flags of the client port or the peer port."""

    name: str
    prefix: str
    advertise_flag: str
    listen_flags: tuple[str, ...]
    restrictions: tuple[tuple[str, ...], ...]
    """The ways to reject some certificates of the CA. The flags of one way exclude each other."""

    def has_tls(self, flags: Flags) -> bool:
        """Return whether the flags of a member give this port no plain URL for other machines."""
        advertised = flags[self.advertise_flag].split(",")
        return _is_encrypted(advertised) and not any(map(_is_exposed, self.listen_urls(flags)))

    def listen_urls(self, flags: Flags) -> list[str]:
        return [url for name in self.listen_flags for url in flags.get(name, "").split(",") if url]

    def has_auto_tls(self, flags: Flags) -> bool:
        """Return whether it uses a self-signed certificate, with which etcd checks none."""
        return _is_on(flags, f"{self.prefix}auto-tls") and not flags.get(f"{self.prefix}cert-file")


CLIENT: Final = Port(
    "client",
    "",
    "advertise-client-urls",
    ("listen-client-urls", "listen-client-http-urls"),
    (("client-crl-file",), ("client-cert-allowed-hostname",)),
)
PEER: Final = Port(
    "peer",
    "peer-",
    "initial-advertise-peer-urls",
    ("listen-peer-urls",),
    (("peer-crl-file",), PEER_RULES),
)
RESTRICTIONS: Final = frozenset(
    name for port in (CLIENT, PEER) for names in port.restrictions for name in names
)


@dataclass(frozen=True)
class Access:
    """Whom the running members let in."""

    guarded: Mapping[Port, str]
    """The ports at which some member requires a certificate, each with the evidence."""
    flags: Sequence[Flags]
    """Of each member."""
    has_member_host: bool
    """Every member is known to present a peer certificate that `MEMBERS_ONLY` accepts."""
    is_local: bool = False
    """No member is known to serve clients on other machines."""

    def check(self, name: str, args: Sequence[str], checks: Checks) -> None:
        """Compare the command line of the new member `name`, and say what cannot be compared.

        Raises:
            RefusedError: it would be easier to enter.
        """
        flags = flags_of(args)
        guarded = dict(self.guarded)
        if self.is_local and PEER in guarded and any(map(_is_remote, CLIENT.listen_urls(flags))):
            guarded.setdefault(CLIENT, "they serve clients only on loopback")
        if gaps := {port: gap for port in guarded if (gap := [*self._missing(port, flags)])}:
            evidence = " and ".join(guarded[port] for port in gaps)
            missing = [flag for gap in gaps.values() for flag in gap]
            advice = f"give it {', '.join(missing)}; the flags of `etcd` go after --"
            if any(flag.endswith("trusted-ca-file") for flag in missing):
                advice += ", and with a CA there, pass the key pairs and both ports' CAs too"
            checks.refuse(
                CHECK,
                f"{name} would be easier to enter than the others: {evidence}",
                advice,
                "If it gets these settings in another way, or is meant to be open",
            )
        unseen = [
            f"--{flag}"
            for port in self.guarded
            for names in port.restrictions
            if not _sets_any(flags, names)
            for flag in names
        ]
        if unseen:
            checks.report_progress(
                "The members' variables and configuration files cannot be seen. If they set any of"
                f" these, {name} needs it too: {', '.join(unseen)}."
            )
        if PEER in self.guarded and not _sets_any(flags, PEER_RULES):
            checks.report_progress(
                f"warning: any certificate of the peer CA will open the peer port of {name}. It"
                f" does not get {MEMBERS_ONLY}, because not every member is known to have that name"
            )

    def _missing(self, port: Port, flags: Flags) -> Iterator[str]:
        if "config-file" in flags:
            yield "no --config-file, which makes it ignore its flags"
        if not port.has_tls(flags):
            yield f"an https:// --{port.name}-url"
        if not flags.get(f"{port.prefix}trusted-ca-file"):
            yield f"--{port.prefix}client-cert-auth"
            yield f"--{port.prefix}trusted-ca-file"
        if port.has_auto_tls(flags):
            yield f"--{port.prefix}cert-file instead of --{port.prefix}auto-tls"
        for names in port.restrictions:
            used = [name for name in names if any(other.get(name) for other in self.flags)]
            if used and not _sets_any(flags, names):
                yield " or ".join(f"--{name}" for name in used)
        auth = f"{port.prefix}client-cert-auth"
        is_turned_off = auth in flags and not _is_on(flags, auth)
        if is_turned_off and any(_is_on(other, auth) for other in self.flags):
            yield f"--{auth}=true"
        if port is PEER and not any(map(_skips_address_check, self.flags)):
            yield from (f"no --{name}" for name in _SKIP_SAN if _is_on(flags, name))


async def probe_access(
    members: Sequence[MemberView], command_lines: Sequence[Sequence[str]]
) -> Access:
    """Connect to each member's ports without a certificate."""
    flags = [flags_of(args) for args in command_lines]
    ports = [
        (port, member, urls)
        for member, own in zip(members, flags, strict=True)
        for port, urls in ((CLIENT, member.client_urls), (PEER, member.peer_urls))
        if _is_encrypted(urls) and not port.has_auto_tls(own)
    ]
    evidence, names = await asyncio.gather(
        asyncio.gather(*(asyncio.to_thread(_find_guard, *one) for one in ports)),
        asyncio.gather(*(asyncio.to_thread(_has_member_host, member) for member in members)),
    )
    guarded: dict[Port, str] = {}
    for (port, _, _), text in zip(ports, evidence, strict=True):
        if text:
            guarded.setdefault(port, text)
    # With this flag, a member dials its peers with another certificate than it presents to us.
    has_other = any("peer-client-cert-file" in own for own in flags)
    client_urls = [url for member in members for url in member.client_urls]
    client_urls += [url for own in flags for url in CLIENT.listen_urls(own)]
    is_local = not any(map(_is_remote, client_urls))
    return Access(guarded, flags, all(names) and not has_other, is_local)


def _sets_any(flags: Flags, names: Sequence[str]) -> bool:
    """Return whether one has a value. An empty one, as of an unset variable, is no check."""
    return any(flags.get(name, "").strip(",") for name in names)


def _is_on(flags: Flags, name: str) -> bool:
    return flags.get(name, "false").lower() not in {"false", "f", "0"}


def _skips_address_check(flags: Flags) -> bool:
    """Return whether a member skips it, or may: one without a CA here has hidden settings."""
    return "peer-trusted-ca-file" not in flags or any(_is_on(flags, name) for name in _SKIP_SAN)


def _find_guard(port: Port, member: MemberView, urls: Sequence[str]) -> str:
    """Return the evidence that a port requires a certificate; empty if it does not. Blocks."""
    if port is CLIENT:  # it may be reachable only through a tunnel
        urls = [*dict.fromkeys([member.endpoint, *urls])]
    results = [admits_anonymous(url) for url in urls if url.startswith("https://")]
    if any(results):
        return ""
    if False in results:  # None stands for a URL that is unreachable
        return f"{member.label} requires a {port.name} certificate"
    return f"{member.label} may require a {port.name} certificate (that port is unreachable)"


def _has_member_host(member: MemberView) -> bool:
    """Return whether its peer certificate has the DNS name that marks members. No CN counts."""
    url = member.peer_urls[0]
    cert = presented_certificate(url, tls=None, verify=False) if url.startswith("https://") else ""
    return isinstance(cert, Cert) and PeerIdentity("", cert.dns_names).matches_host(MEMBER_HOST)


def _is_encrypted(urls: Sequence[str]) -> bool:
    return any(url.startswith("https://") for url in urls) and not any(map(_is_exposed, urls))


def _is_exposed(url: str) -> bool:
    """Return whether other machines can reach a URL without TLS."""
    return url.startswith("http://") and _is_remote(url)


def _is_remote(url: str) -> bool:
    """Return whether other machines can reach a URL."""
    if url.startswith("unix"):
        return False
    with suppress(ValueError):
        host = urlsplit(url).hostname or ""
        return host != "localhost" and not ip_address(host).is_loopback
    return True
