"""The errors of the Raft core.

All are `KvorumError`s. A broken invariant is an `AssertionError`, which is fatal and never caught.
"""

from enum import StrEnum

from kvorum.errors import KvorumError


class RaftError(KvorumError):
    """The base of the core's errors. `text` is that of etcd's raft in the same case."""

    text = "raft: refused"

    def __init__(self, text: str | None = None) -> None:
        super().__init__(self.text if text is None else text)


class DropReason(StrEnum):
    """Why a proposal was dropped."""

    NO_LEADER = "no leader is known"
    CAMPAIGNING = "an election is in progress"
    FORWARDING_DISABLED = "proposals are not forwarded to the leader"
    TRANSFERRING = "leadership is being transferred"
    REMOVED = "the leader is no member of the configuration any more"
    UNCOMMITTED_SIZE = "too many bytes wait to be committed"
    MALFORMED = "an entry is not one that can be proposed"


class ProposalDroppedError(RaftError):
    """The proposal was neither appended nor forwarded, so a retry is safe."""

    text = "raft proposal dropped"

    def __init__(self, reason: DropReason) -> None:
        super().__init__()
        self.reason = reason


class PeerNotFoundError(RaftError):
    """A response from a member outside the configuration was ignored."""

    text = "raft: cannot step as peer not found"


class LocalMessageError(RaftError):
    """A local message type from another member was ignored."""

    text = "raft: cannot step raft local message"


class MalformedMessageError(RaftError):
    """An inconsistent message from a peer was ignored."""


class ConfChangeError(RaftError):
    """The configuration change is invalid. Every member keeps its configuration."""


class LogDamagedError(RaftError):
    """The member's log contradicts the cluster's. It must stop and be replaced."""


class CompactedLogError(RaftError):
    """The requested index is below the storage's first index."""

    text = "requested index is unavailable due to compaction"


class UnavailableLogError(RaftError):
    """The requested index is above the storage's last index."""

    text = "requested entry at index is unavailable"


class SnapshotTemporarilyUnavailableError(RaftError):
    """The storage is still preparing a snapshot; the core retries."""

    text = "snapshot is temporarily unavailable"


class SnapshotOutOfDateError(RaftError):
    """The snapshot is not newer than the storage's."""

    text = "requested index is older than the existing snapshot"
