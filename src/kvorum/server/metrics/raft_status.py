"""The Raft status in the form of etcd's `/debug/vars`.

Source: `raft.status` of 3.5.1; state names as etcd's raft prints them.
"""

from typing import Any

from kvorum.raft import RawNode, StateRole
from kvorum.raft.progress import ProgressState

_PROGRESS = {
    ProgressState.PROBE: "StateProbe",
    ProgressState.REPLICATE: "StateReplicate",
    ProgressState.SNAPSHOT: "StateSnapshot",
}


def describe_raft(raw: RawNode, applied_index: int) -> dict[str, Any]:
    """Return the status as a JSON object, with etcd's key order and hex IDs."""
    raft = raw.raft
    progress = raft.tracker.progress if raft.role is StateRole.LEADER else {}
    role = "".join(part.capitalize() for part in raft.role.name.split("_"))
    return {
        "id": f"{raft.id:x}",
        "term": raft.term,
        "vote": f"{raft.vote:x}",
        "commit": raft.log.committed,
        "lead": f"{raft.lead:x}",
        "raftState": f"State{role}",
        "applied": applied_index,
        "progress": {
            f"{member:x}": {
                "match": known.match,
                "next": known.next,
                "state": _PROGRESS[known.state],
            }
            for member, known in progress.items()
        },
        "leadtransferee": f"{raft.lead_transferee:x}",
    }
