"""A cluster's position in its history, used to detect a restore or data loss."""

from dataclasses import dataclass

from kvorum.client import Client
from kvorum.ops.verify.verdict import Verdict
from kvorum.proto.rpc_pb2 import StatusResponse
from kvorum.runtime.clock import monotonic_s


@dataclass(frozen=True, slots=True, kw_only=True)
class Position:
    """A cluster's revision and Raft offset at one moment.

    The Raft offset is the Raft index minus the revision. Each revision takes a Raft entry, so the
    offset never decreases within one history, however much is compacted. A restore or a wiped disk
    starts a new Raft log, and the offset decreases even if the cluster ID stays and the revision
    catches up. Index and revision cannot be read atomically, so only two bounds of the offset are
    known.
    """

    cluster_id: str
    revision: int
    requested_s: float
    """Monotonic time of the request. Every write acknowledged earlier has at most `revision`."""
    raft_offset_min: int
    raft_offset_max: int
    status: StatusResponse

    def follows(self, cluster_id: str, revision: int, raft_offset: int | None) -> Verdict:
        """Compare with an earlier point. Counters can show a divergence, but never rule one out."""
        if self.cluster_id != cluster_id:
            reason = f"the cluster id changed from {cluster_id} to {self.cluster_id}"
            return Verdict.diverged(reason)
        if self.revision < revision:
            return Verdict.diverged(f"the revision went back from {revision} to {self.revision}")
        if raft_offset is not None and self.raft_offset_max < raft_offset:
            reason = "the Raft log restarted: the cluster was restored or lost its data"
            return Verdict.diverged(reason)
        return Verdict.unknown("the position alone does not confirm continuity")


async def read_position(member: Client, *, serializable: bool = False) -> Position:
    """Read one member's position; linearizably unless `serializable`. Raises WireError."""
    requested_s = monotonic_s()
    before = await member.kv.get(b"\0", count_only=True, serializable=serializable)
    status = await member.maintenance.status()
    after = await member.kv.get(b"\0", count_only=True, serializable=True)
    return Position(
        cluster_id=f"{before.header.cluster_id:x}",
        revision=before.header.revision,
        requested_s=requested_s,
        raft_offset_min=status.raftAppliedIndex - after.header.revision,
        raft_offset_max=status.raftIndex - before.header.revision,
        status=status,
    )
