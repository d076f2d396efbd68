"""What a watch knows of its cluster's history, to notice a restore."""

from kvorum.proto.rpc_pb2 import ResponseHeader


class KnownHistory:
    """The cluster's ID, and the highest revision and Raft term that it is known to have reached.

    None of them goes back in one history, so a lower one means a lagging member or a restore.
    Headers without a cluster ID are ignored: a gRPC proxy makes those up.
    """

    __slots__ = ("cluster_id", "revision", "term")

    def __init__(self) -> None:
        self.cluster_id = self.revision = self.term = 0

    def add(self, header: ResponseHeader, *, has_leader: bool = True) -> None:
        """Record `header`. The term of a member without a leader may be ahead of the cluster's."""
        if header.cluster_id:
            self.cluster_id = header.cluster_id
            self.revision = max(self.revision, header.revision)
            if has_leader:
                self.term = max(self.term, header.raft_term)

    def is_other_cluster(self, header: ResponseHeader) -> bool:
        return bool(self.cluster_id and header.cluster_id) and header.cluster_id != self.cluster_id

    def is_ahead_of(self, header: ResponseHeader) -> bool:
        """Return whether `header` comes from a member that lags, or from a restored cluster."""
        is_ahead = header.revision < self.revision or header.raft_term < self.term
        return is_ahead and bool(header.cluster_id)
