"""The Raft core, with etcd's messages, as a pure library.

It has no I/O, clock, threads or randomness of its own. `RawNode` takes ticks, messages and
proposals and returns `Ready`; the module `ready` lists the driver's duties.
"""

from kvorum.raft.config import APPEND_THREAD, APPLY_THREAD, Config
from kvorum.raft.errors import (
    CompactedLogError,
    ConfChangeError,
    DropReason,
    LocalMessageError,
    LogDamagedError,
    MalformedMessageError,
    PeerNotFoundError,
    ProposalDroppedError,
    RaftError,
    SnapshotOutOfDateError,
    SnapshotTemporarilyUnavailableError,
    UnavailableLogError,
)
from kvorum.raft.membership import Configuration
from kvorum.raft.progress import ProgressState
from kvorum.raft.rawnode import RawNode
from kvorum.raft.ready import Ready, SoftState, StateRole
from kvorum.raft.sizes import NO_LIMIT
from kvorum.raft.storage import MemoryStorage
from kvorum.raft.trace import TraceEvent, TraceKind

__all__ = [
    "APPEND_THREAD",
    "APPLY_THREAD",
    "NO_LIMIT",
    "CompactedLogError",
    "ConfChangeError",
    "Config",
    "Configuration",
    "DropReason",
    "LocalMessageError",
    "LogDamagedError",
    "MalformedMessageError",
    "MemoryStorage",
    "PeerNotFoundError",
    "ProgressState",
    "ProposalDroppedError",
    "RaftError",
    "RawNode",
    "Ready",
    "SnapshotOutOfDateError",
    "SnapshotTemporarilyUnavailableError",
    "SoftState",
    "StateRole",
    "TraceEvent",
    "TraceKind",
    "UnavailableLogError",
]
