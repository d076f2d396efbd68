"""`Ready`: the work that the Raft core needs done, and the driver's duties.

The driver feeds the core ticks, peer messages and proposals. While `has_ready()` is true, it takes
a `Ready` and processes it. The core does no I/O and never waits.

**Classic mode** (`Config.async_storage_writes` is False). For each Ready, in this order:

 1. Persist `snapshot`, if any. It replaces the log up to its index.
 2. Append `entries`, truncating the log at the first of them, and store `hard_state`, if any. With
    `must_sync`, fsync before steps 4 and 6. Without it only the commit index changed, and the write
    may stay buffered.
 3. Make the results of 1 and 2 visible in the core's `Storage`.
 4. Send `messages`, in order for each member. Only a leader's MsgApp, MsgSnap and MsgHeartbeat may
    go before step 2; all others depend on it. Call `report_snapshot` when a MsgSnap has arrived or
    failed, and `report_unreachable` when a send fails. A member ignores a snapshot whose
    configuration lacks it, so send a recent one or the newest applied state.
 5. Load `snapshot`, if any, into the state machine. Then apply `committed_entries` in order, and
    call `RawNode.apply_conf_change` for each configuration change. If the server rejects one, pass
    node ID 0; every member must decide alike. After a ConfChangeError, go on to the next entry.
 6. Call `advance(ready)` before taking another Ready. Ticks and messages may arrive meanwhile.
 7. Serve each read of `read_states` once its index is applied.
 8. Never mutate a Ready or anything passed to the core, even after `advance`.

**Asynchronous mode.** The driver does not call `advance`, and may take a Ready while it works on
earlier ones. Appends and applies are messages to two local threads, each of which handles its
messages in order:

 a. MsgStorageAppend, to `APPEND_THREAD`: store `snapshot`, `entries` and, if `term` is not 0, the
    HardState (`term`, `vote`, `commit`), and make them visible in the `Storage`. Once they are
    durable, deliver `responses`: local ones by `RawNode.step`, the others over the network. A write
    without entries, snapshot, new term or new vote needs no fsync, but its responses must not
    overtake earlier ones. One fsync may cover several writes.
 b. MsgStorageApply, to `APPLY_THREAD`: apply `entries` as in step 5, then deliver `responses`.
 c. Send all other messages at once. The core holds back those that must wait for the disk.
 d. Load a snapshot into the state machine before delivering its MsgStorageAppendResp; until then
    the core delivers no entries. Skip earlier entries that the snapshot covers, configuration
    changes included, but deliver their responses.
 e. `must_sync`, `entries`, `hard_state`, `snapshot` and `committed_entries` repeat the contents of
    the messages, for metrics and tests.
 f. Steps 7 and 8 apply too.

Source: etcd raft's Ready has the same order of duties; Raft thesis 10.2.1 explains why a leader may
send before it has stored.
"""

from dataclasses import dataclass
from enum import IntEnum

from kvorum.proto.raftpb import Entry, HardState, Message, Snapshot


class StateRole(IntEnum):
    """A member's role in its term."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2
    PRE_CANDIDATE = 3


@dataclass(frozen=True, slots=True)
class SoftState:
    """The volatile state: the leader (0 if unknown) and this member's role."""

    lead: int
    role: StateRole


@dataclass(frozen=True, slots=True)
class ReadState:
    """A read that may be served once the state machine has applied `index`."""

    index: int
    context: bytes


@dataclass(slots=True, init=False)
class Ready:
    """One batch of work for the driver. The module's docstring has the order.

    Attributes:
        soft_state: the role and leader, if either changed.
        hard_state: the term, vote and commit index, if one changed.
        read_states: confirmed reads.
        entries: to be stored.
        snapshot: to be stored and loaded into the state machine.
        committed_entries: to be applied.
        messages: to be sent.
        must_sync: fsync before sending the messages that depend on the write.
    """

    soft_state: SoftState | None
    hard_state: HardState | None
    read_states: list[ReadState]
    entries: list[Entry]
    snapshot: Snapshot | None
    committed_entries: list[Entry]
    messages: list[Message]
    must_sync: bool

    def __init__(
        self,
        soft_state: SoftState | None,
        hard_state: HardState | None,
        read_states: list[ReadState],
        entries: list[Entry],
        snapshot: Snapshot | None,
        committed_entries: list[Entry],
        messages: list[Message],
        must_sync: bool,
    ) -> None:
        self.soft_state = soft_state
        self.hard_state = hard_state
        self.read_states = read_states
        self.entries = entries
        self.snapshot = snapshot
        self.committed_entries = committed_entries
        self.messages = messages
        self.must_sync = must_sync
