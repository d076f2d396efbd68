"""The options, identity and buffer limits of the peer protocol."""

import contextlib
import ipaddress
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from kvorum.base.option import Options, Section, gate, option, part
from kvorum.cluster.urls import parse_url
from kvorum.proto.versions import MIN_CLUSTER_VERSION, Version
from kvorum.server.options import ServerOptions

if TYPE_CHECKING:  # a dataclass would load a lazy type of its field
    from kvorum.tls.contexts import TlsClient

LEGACY_BEFORE: Final = Version(3, 6)
"""Members below this version use the legacy Raft message encoding; see `Message.encode`."""
RAFT_TIMEOUT_S_MIN: Final = 5.0
DIAL_S_MIN: Final = 1.0
"""The dial timeout is this plus an election timeout. Source: etcd (peerDialTimeout)."""


@part
class TransportOptions(Options):
    """Options for peer connections."""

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
    """The part of `Config` that the peer protocol uses."""

    @property
    def dial_timeout_s(self) -> float:
        return DIAL_S_MIN + self.election_timeout_ms / 1000

    @property
    def local_address(self) -> str:
        """The source address of peer connections, for the feature gate SetMemberLocalAddr.

        It is the first routable IP address in the advertised peer URLs, or empty to let the system
        choose.
        """
        if not self.set_member_local_addr:
            return ""
        for url in self.initial_advertise_peer_urls:
            parsed = parse_url(url)
            host = "" if parsed.is_unix else parsed.host
            with contextlib.suppress(ValueError):  # skip host names
                address = ipaddress.ip_address(host)
                if not (address.is_loopback or address.is_unspecified):
                    return host
        return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerLimits:
    """Per-peer buffer limits. Beyond them messages are dropped, as a network might."""

    stream_bytes_max: int = 64 * 1024 * 1024
    """Unsent bytes on one stream. A leader has at most 512 appends of 1 MiB in flight."""
    pipeline_count_max: int = 64
    pipeline_connections: int = 4
    remotes_max: int = 64
    """Remotes: senders that are not in our membership yet, known only by their own headers."""
    snapshot_retry_s: float = 1.0
    """The delay after a failed snapshot transfer. Each peer has at most one at a time."""


ONE_AT_A_TIME: Final = PeerLimits(pipeline_count_max=1, pipeline_connections=1)
"""Limits for heartbeats: one in flight and one queued."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerOptions:
    """The local member's identity and settings. Both IDs are 0 before it has joined."""

    config: PeerConfig
    member_id: int
    cluster_id: int
    limits: PeerLimits = field(default_factory=PeerLimits)
    tls: Callable[[], TlsClient] | None = None
    """Returns the TLS context for `https` peers. If None, they cannot be dialed."""

    @property
    def version(self) -> Version:
        """The emulated etcd version."""
        return self.config.version

    @property
    def peer_urls(self) -> tuple[str, ...]:
        return self.config.initial_advertise_peer_urls

    @property
    def link_heartbeat_s(self) -> float:
        """The interval of link heartbeats, which distinguish an idle stream from a dead one."""
        return self.config.raft_read_timeout_s / 3


def request_headers(options: PeerOptions) -> list[tuple[str, str]]:
    """Return the headers that identify the sender of every peer request."""
    return [
        ("X-Server-From", f"{options.member_id:x}"),
        ("X-Server-Version", str(options.version)),
        ("X-Min-Cluster-Version", str(MIN_CLUSTER_VERSION)),
        ("X-Etcd-Cluster-ID", f"{options.cluster_id:x}"),
    ]
