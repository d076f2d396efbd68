"""Whether each member is reachable at the peer URLs in the member list.

A member whose address has changed without `etcdctl member update` still replicates, because it
dials the others. But nobody can forward a lease renewal to it, or send it a snapshot.

The other members know best, so their metrics are read first. Besides them, no single sign is proof:
`--initial-advertise-peer-urls` may be outdated after a proper update, NAT may lead to a listener at
another address, and a tunnel or a firewall may keep this machine from the peer port.
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from kvorum.client import TlsOptions, parse_endpoint
from kvorum.errors import ConfigError
from kvorum.ops.doctor.findings import Check, Finding, Severity
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.status.cluster_status import ClusterView, MemberView
from kvorum.ops.status.http_probes import HttpProbe, fetch, probe_member
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.ops.upgrade.settings import CONFIG_FILE, settings_of

RECHECKS_COUNT: Final = 6
RECHECK_INTERVAL_S: Final = 0.5
"""The others need a moment to connect to a member that has just started."""


@dataclass(frozen=True, slots=True)
class PeerSettings:
    """The peer URLs that a member was started with. Those that are unknown are empty."""

    listened: tuple[str, ...] = ()
    advertised: tuple[str, ...] = ()
    is_local: bool = False
    """Its process runs on this machine."""


async def check_peer_urls(
    view: ClusterView,
    probes: Mapping[int, HttpProbe],
    certificates: Mapping[str, datetime | str],
    tls: TlsOptions | None,
    *,
    verify: bool,
) -> list[Finding]:
    """Judge each member in `probes`. `certificates` has each https peer URL's expiry or error."""
    members = [member for member in view.members if member.id in probes]
    links = {member.id: _links_to(member, view, probes) for member in members}
    for _ in range(RECHECKS_COUNT):
        if not (cut_off := [member for member in members if _is_cut_off(links[member.id])]):
            break
        await asyncio.sleep(RECHECK_INTERVAL_S)
        latest = {
            member.id: await asyncio.to_thread(probe_member, member.endpoint, tls, verify=verify)
            for member in members
            if not probes[member.id].problem
        }
        for member in cut_off:
            links[member.id] |= _links_to(member, view, latest)

    def check(member: MemberView) -> Finding:
        settings = _read_settings(view, member, probes[member.id])
        return judge(member, settings, links[member.id], certificates, len(view.members))

    return list(await asyncio.gather(*(asyncio.to_thread(check, member) for member in members)))


def judge(
    member: MemberView,
    settings: PeerSettings,
    links: Mapping[str, bool],
    certificates: Mapping[str, datetime | str],
    members_count: int,
) -> Finding:
    """Return the finding on a member's peer URLs, given its `_links_to`. It may dial, and block."""
    label, urls = member.label, ",".join(member.peer_urls)
    if _is_cut_off(links):
        text = f"{', '.join(links)} cannot connect to {label} at its peer URL {urls}"
        if not any(_responds(member, settings, url, certificates) for url in member.peer_urls):
            return _stale(Severity.PROBLEM, member, settings, text)
        # Stock leaves its gauge at 0 if a request to a restarting peer fails after the streams are
        # up (etcd issue 14523).
        text += ", by the metric etcd_network_active_peers; but that URL responds from here"
        fix = (
            "Check its peer certificate, and the firewall between the members. Stock etcd may also"
            " report this in error, until it is restarted."
        )
        return Finding(Severity.WARNING, Check.PEER_URL, label, "unreachable", text, fix)
    # Open connections outlast an update to a wrong URL, but it takes every sign to overrule them.
    is_suspect = sum(_signs(member, settings)) >= (2 if members_count == 1 else 3)
    if (links and not is_suspect) or any(
        _has_listener(member, settings, url) or _responds(member, settings, url, certificates)
        for url in member.peer_urls
    ):
        return Finding(Severity.OK, Check.PEER_URL, label, "in use", f"{label} serves {urls}")
    if is_suspect:
        severity = Severity.WARNING if members_count == 1 else Severity.PROBLEM
        return _stale(severity, member, settings, f"{label} does not serve its peer URL {urls}")
    text = f"the peer URL {urls} of {label} is not checked: it is unreachable from here"
    fix = f"Make sure that it is still an address of {label}."
    return Finding(Severity.NOTE, Check.PEER_URL, label, "not checked", text, fix)


def _stale(severity: Severity, member: MemberView, settings: PeerSettings, text: str) -> Finding:
    def others(configured: tuple[str, ...]) -> str:
        return ",".join(u for u in configured if u not in member.peer_urls and not _is_wildcard(u))

    if started_with := others(settings.advertised) or others(settings.listened):
        text += f"; it was started with {started_with}"
    # Never offer a listen URL: behind NAT, or with port 0, the others cannot dial it.
    new_urls = others(settings.advertised) or "URL"
    fix = (
        f"If its address has changed: `etcdctl member update {member.id:x} --peer-urls={new_urls}`."
        " Otherwise check its --listen-peer-urls, its peer certificate and the firewall."
    )
    return Finding(severity, Check.PEER_URL, member.label, "unreachable", text, fix)


def _links_to(
    member: MemberView, view: ClusterView, probes: Mapping[int, HttpProbe]
) -> dict[str, bool]:
    """Return, by label, whether each healthy voter that reports it has connected to `member`."""
    links = {}
    for other in view.healthy:
        name = f'etcd_network_active_peers{{Local="{other.id:x}",Remote="{member.id:x}"}}'
        if other.id in probes and name in probes[other.id].values:
            links[other.label] = bool(probes[other.id].values[name])
    return links


def _is_cut_off(links: Mapping[str, bool]) -> bool:
    return bool(links) and not any(links.values())


def _read_settings(view: ClusterView, member: MemberView, probe: HttpProbe) -> PeerSettings:
    """Read the command line, and the variables and the configuration file of a local member."""
    settings, is_local = settings_of(probe.command_line), False
    with suppress(OperationError, OSError, ConfigError):
        if process := find_process(view.id, member.id):
            settings, is_local = settings_of(process.args(), process), True
    if CONFIG_FILE in settings:  # it could not be read, and makes the member ignore its flags
        return PeerSettings(is_local=is_local)

    def urls_of(name: str) -> tuple[str, ...]:
        return tuple(settings[name].value.replace(",", " ").split()) if name in settings else ()

    return PeerSettings(
        urls_of("listen-peer-urls"), urls_of("initial-advertise-peer-urls"), is_local
    )


def _signs(member: MemberView, settings: PeerSettings) -> Iterator[bool]:
    """Yield the three reasons to take a peer URL that does not respond for a stale one."""
    yield bool(settings.advertised) and set(settings.advertised).isdisjoint(member.peer_urls)
    yield bool(settings.listened) and not any(
        _may_serve(listened, url) for listened in settings.listened for url in member.peer_urls
    )
    yield _is_reached_directly(member, settings)


def _is_reached_directly(member: MemberView, settings: PeerSettings) -> bool:
    """Return whether we reach it at a client URL that it advertises, and not by a tunnel."""
    if _is_loopback(member.endpoint) and not settings.is_local:
        return False  # a forwarded port may have the number that the member advertises
    advertised = {parse_endpoint(url).address for url in member.client_urls}
    return parse_endpoint(member.endpoint).address in advertised


def _has_listener(member: MemberView, settings: PeerSettings, url: str) -> bool:
    """Return whether the settings alone show that the member serves `url`."""
    is_own_host = _is_loopback(url) or (
        _is_reached_directly(member, settings)
        and parse_endpoint(url).host == parse_endpoint(member.endpoint).host
    )
    return url in settings.listened or (
        is_own_host and any(_may_serve(listened, url) for listened in settings.listened)
    )


def _responds(
    member: MemberView, settings: PeerSettings, url: str, certificates: Mapping[str, datetime | str]
) -> bool:
    """Return whether the member answers at `url` from here; for https, with any certificate."""
    if _is_loopback(url) and not settings.is_local:
        return False  # it would lead to this machine
    if url.startswith("http://"):  # another cluster may have taken over the address
        return b'"id":%d,' % member.id in fetch(url, "/members", None)  # no TLS options
    return isinstance(certificates.get(url), datetime)


def _may_serve(listened: str, url: str) -> bool:
    """Return whether `url` may lead to a listener without NAT. A name may have any address."""
    if _scheme_and_port(listened) != _scheme_and_port(url):
        return False
    addresses = {_ip_of(listened), _ip_of(url)}
    return _is_wildcard(listened) or None in addresses or len(addresses) == 1


def _scheme_and_port(url: str) -> tuple[str, str]:
    return url.partition(":")[0], url.rpartition(":")[2]


def _ip_of(url: str) -> IPv4Address | IPv6Address | None:
    host = parse_endpoint(url).host
    try:
        return ip_address("127.0.0.1" if host == "localhost" else host)
    except ValueError:
        return None


def _is_loopback(url: str) -> bool:
    return (address := _ip_of(url)) is not None and address.is_loopback


def _is_wildcard(url: str) -> bool:
    return "//:" in url or ((address := _ip_of(url)) is not None and address.is_unspecified)
