"""Wires the peer transport and the peer API client to a member."""

from kvorum.config.config import Config
from kvorum.embed.open_files import reserved_connections_max
from kvorum.embed.tls import Security
from kvorum.logs.logger import Logger
from kvorum.peer.api_client import HttpPeerApiClient
from kvorum.peer.options import PeerOptions
from kvorum.peer.transport import PeerTransport
from kvorum.server.interfaces.peers import RaftHandler


def peer_options(
    config: Config, security: Security, member_id: int, cluster_id: int
) -> PeerOptions:
    return PeerOptions(
        config=config,
        member_id=member_id,
        cluster_id=cluster_id,
        tls=lambda: security.to_peers,
    )


def peer_requests(
    config: Config, security: Security, member_id: int = 0, cluster_id: int = 0
) -> HttpPeerApiClient:
    """Return a client of the peers' HTTP API. The IDs are 0 before the member knows them."""
    options = peer_options(config, security, member_id, cluster_id)
    # A leader with the same open-file limit needs room for its other followers, and for Raft.
    limit = reserved_connections_max() // 4
    return HttpPeerApiClient(options, timeout_s=config.request_timeout_s, connections_max=limit)


class PeerNetwork:
    """The implementation of `kvorum.server.interfaces.peers.Network`."""

    def __init__(
        self, config: Config, security: Security, member_id: int, cluster_id: int, log: Logger
    ) -> None:
        self._options = peer_options(config, security, member_id, cluster_id)
        self._log = log
        self.queries = peer_requests(config, security, member_id, cluster_id)
        self.transport: PeerTransport

    def connect(self, node: RaftHandler) -> PeerTransport:
        self.transport = PeerTransport(node, self._options, self._log)
        return self.transport
