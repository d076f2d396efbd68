"""The options that the peer protocol obeys, what it is told of its own member, and its bounds."""

from __future__ import annotations

import contextlib
import ipaddress
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from kvorum.cluster.urls import parse_url
from kvorum.option import Options, Section, gate, option, part
from kvorum.proto.versions import MIN_CLUSTER_VERSION, Version
from kvorum.server.options import ServerOptions

if TYPE_CHECKING:
    from kvorum.tls.contexts import TlsClient

LEGACY_BEFORE: Final = Version(3, 6)
"""Members below write and expect raft messages in the older form; see `Message.encode`."""
RAFT_TIMEOUT_S_MIN: Final = 5.0
DIAL_S_MIN: Final = 1.0
"""Connecting may take this and an election timeout. Source: etcd (peerDialTimeout)."""


@part
class TransportOptions(Options):
    """How connections to other members behave."""

    set_member_local_addr: bool = gate(
        "SetMemberLocalAddr",
        "Use the first non-loopback IP address in `--initial-advertise-peer-urls` as the source "
        "address of peer connections.",
    )
    raft_read_timeout_s: float = option(
        5.0,
        "Read timeout for peer connections (minimum 5s).",
        Section.MEMBER,
        raised_to=RAFT_TIMEOUT_S_MIN,
    )
    raft_write_timeout_s: float = option(
        5.0,
        "Write timeout for peer connections (minimum 5s).",
        Section.MEMBER,
        raised_to=RAFT_TIMEOUT_S_MIN,
    )


class PeerConfig(ServerOptions, TransportOptions):
    """The configuration as the peer protocol sees it."""

    @property
    def dial_timeout_s(self) -> float:
        return DIAL_S_MIN + self.election_timeout_ms / 1000

    @property
    def local_address(self) -> str:
        """Where connections to others come from, with the feature gate SetMemberLocalAddr.

        Returns:
            The first address in the advertised peer URLs that others can reach; empty: the system's
            choice.
        """
        if not self.set_member_local_addr:
            return ""
        for url in self.initial_advertise_peer_urls:
            place = parse_url(url)
            host = "" if place.is_unix else place.host
            with contextlib.suppress(ValueError):  # a name is no address
                address = ipaddress.ip_address(host)
                if not (address.is_loopback or address.is_unspecified):
                    return host
        return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerLimits:
    """Bounds of what waits for one peer. At a bound a message is dropped, as a network drops it."""

    stream_bytes_max: int = 64 * 1024 * 1024
    """Unsent on one stream. A leader has at most 512 appends of 1 MiB under way to a follower."""
    pipeline_count_max: int = 64
    pipeline_connections: int = 4
    remotes_max: int = 64
    """Members that are not in our log and are known by their own word only."""
    snapshot_retry_s: float = 1.0
    """After a snapshot that did not arrive; there is one at a time for each peer."""


ONE_AT_A_TIME: Final = PeerLimits(pipeline_count_max=1, pipeline_connections=1)
"""For signs of life: while one is under way only the next one waits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerOptions:
    """What every part of the peer protocol knows of its own member. A new one has the ids 0."""

    config: PeerConfig
    member_id: int
    cluster_id: int
    limits: PeerLimits = field(default_factory=PeerLimits)
    tls: Callable[[], TlsClient] | None = None
    """Gives what members with `https` URLs are connected to with; None: they cannot be."""

    @property
    def version(self) -> Version:
        """The version that this member presents itself as."""
        return self.config.version

    @property
    def peer_urls(self) -> tuple[str, ...]:
        return self.config.initial_advertise_peer_urls

    @property
    def link_heartbeat_s(self) -> float:
        """How often something is sent on a stream, so that a dead one is told from a silent one."""
        return self.config.raft_read_timeout_s / 3


def request_headers(options: PeerOptions) -> list[tuple[str, str]]:
    """What every request to another member says of who sends it."""
    return [
        ("X-Server-From", f"{options.member_id:x}"),
        ("X-Server-Version", str(options.version)),
        ("X-Min-Cluster-Version", str(MIN_CLUSTER_VERSION)),
        ("X-Etcd-Cluster-ID", f"{options.cluster_id:x}"),
    ]
