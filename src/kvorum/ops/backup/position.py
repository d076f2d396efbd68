"""Where a cluster is in its history, as one member reports it."""

from __future__ import annotations

from dataclasses import dataclass

from kvorum.client import Client
from kvorum.clock import monotonic_s
from kvorum.proto.rpc_pb2 import StatusResponse


@dataclass(frozen=True, slots=True, kw_only=True)
class Position:
    """A cluster's revision and Raft offset at one moment.

    The Raft offset is the log index minus the revision. Each revision takes a log entry, so the
    offset never falls within one history, however much is compacted. A restore or a wiped disk
    starts a new log, and the offset falls even if the cluster id stays and the revision catches up.
    Index and revision cannot be read atomically, so the offset is known between two bounds.
    """

    cluster_id: str
    revision: int
    asked_s: float
    """By the monotonic clock. Every write acknowledged before has at most `revision`."""
    raft_offset_min: int
    raft_offset_max: int
    status: StatusResponse

    def divergence(self, cluster_id: str, revision: int, raft_offset: int) -> str:
        """Say why this cannot follow an earlier point of the same history; empty if it can."""
        if self.cluster_id != cluster_id:
            return f"the cluster id changed from {cluster_id} to {self.cluster_id}"
        if self.revision < revision:
            return f"the revision went back from {revision} to {self.revision}"
        if self.raft_offset_max < raft_offset:
            return "the Raft log began again: the cluster was restored or lost its data"
        return ""


async def read_position(member: Client, *, serializable: bool = False) -> Position:
    """Ask one member. Unless `serializable`, it first catches up with the cluster.

    Raises:
        WireError
    """
    asked_s = monotonic_s()
    before = await member.kv.get(b"\0", count_only=True, serializable=serializable)
    status = await member.maintenance.status()
    after = await member.kv.get(b"\0", count_only=True, serializable=True)
    return Position(
        cluster_id=f"{before.header.cluster_id:x}",
        revision=before.header.revision,
        asked_s=asked_s,
        raft_offset_min=status.raftAppliedIndex - after.header.revision,
        raft_offset_max=status.raftIndex - before.header.revision,
        status=status,
    )
