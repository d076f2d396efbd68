"""`ClusterMembership`: wires up publishing, reconfiguration, leadership and downgrade."""

import asyncio
from collections.abc import Callable

from kvorum.cluster.member import Member
from kvorum.errors import StoppedError
from kvorum.logs.logger import Logger
from kvorum.proto.raftpb import ConfChange
from kvorum.server.apply.state import State
from kvorum.server.interfaces.peers import PeerApiClient, RaftTransport
from kvorum.server.membership.connectivity import Connectivity
from kvorum.server.membership.downgrade import DowngradeManager
from kvorum.server.membership.leader_forwarding import LeaderForwarder
from kvorum.server.membership.leadership import Leadership
from kvorum.server.membership.publish import Publisher
from kvorum.server.membership.reconfiguration import Reconfiguration
from kvorum.server.options import ServerOptions
from kvorum.server.replication.node import Node
from kvorum.server.replication.proposals import Proposals
from kvorum.server.replication.read_index import Reads

Every = Callable[[float, Callable[[], object]], None]
"""Runs a callback at an interval in seconds, until the member stops."""


class ClusterMembership:
    """A member's cluster-level components. It keeps the transport's peers up to date.

    Args:
        queries: the peer API client; None without a network.
        client_urls: this member's advertised client URLs.
        stopping: set at shutdown.
        has_failed: returns whether the member had a fatal error.
    """

    def __init__(
        self,
        options: ServerOptions,
        state: State,
        node: Node,
        proposals: Proposals,
        reads: Reads,
        transport: RaftTransport,
        queries: PeerApiClient | None,
        *,
        client_urls: tuple[str, ...],
        stopping: asyncio.Event,
        has_failed: Callable[[], bool],
        log: Logger,
    ) -> None:
        self._options = options
        self._cluster = cluster = state.cluster
        self._transport = transport
        own_id = state.member_id
        connectivity = Connectivity(own_id, transport.active_since)
        self.publisher = Publisher(
            own_id,
            options,
            client_urls,
            cluster,
            state,
            proposals,
            is_leader=node.is_leader,
            queries=queries,
            log=log,
        )
        state.on_version_changed = self.publisher.on_cluster_changed
        self.leadership = Leadership(
            own_id, options, cluster, connectivity, node, ended=has_failed, log=log
        )
        self.reconfiguration = Reconfiguration(
            own_id,
            cluster,
            connectivity,
            node,
            strict=options.strict_reconfig_check,
            version=options.version,
            timeout_s=options.request_timeout_s,
            timeout_error=self.leadership.timeout_error,
            log=log,
        )
        self.leader_forwarder = LeaderForwarder(
            own_id, cluster, node, queries, stopping=stopping, timeout_s=options.request_timeout_s
        )
        self.downgrading = DowngradeManager(
            options.version,
            cluster,
            propose=state.propose,
            wait_linearizable=reads.wait_linearizable,
            is_leader=node.is_leader,
            member_versions=self.publisher.member_versions,
            log=log,
        )
        for member in cluster.members():
            transport.add_peer(member.id, member.peer_urls)

    def start(self, every: Every) -> None:
        every(self._options.election_timeout_s, self.leadership.count_leaderless)
        if self._options.downgrade_check_time_s:
            every(self._options.downgrade_check_time_s, self.downgrading.round)

    def stop(self) -> None:
        self.publisher.stop()
        self.downgrading.stop()
        self.reconfiguration.fail_all(StoppedError())
        self.leader_forwarder.stop()

    def changed(self, change: ConfChange, before: Member | None, refusal: Exception | None) -> None:
        """Update the transport after a configuration change was applied or rejected.

        Args:
            change: the configuration change.
            before: the member before it.
            refusal: the error if it was rejected.
        """
        if refusal is None and change.node_id:  # ID 0 is a no-op
            member = self._cluster.member(change.node_id)
            if member is None:
                self._transport.remove_peer(change.node_id)
            else:
                self._reach(member)
            self.publisher.on_cluster_changed()
        self.reconfiguration.applied(change, before, refusal)

    def restored(self) -> None:
        """Update the transport to the membership of a leader's snapshot."""
        for member in self._cluster.members():
            self._reach(member)
        for member_id in self._cluster.removed_ids():
            self._transport.remove_peer(member_id)
        self.publisher.restored()

    def _reach(self, member: Member) -> None:
        self._transport.add_peer(member.id, member.peer_urls)
        self._transport.update_peer(member.id, member.peer_urls)
