"""`Ready`: what the consensus core wants to have done, and the duties of the driver.

The driver is the code around the core. It gives the core ticks, messages of other members and
proposals. While `has_ready()` is true, it takes a `Ready` and does what the `Ready` says. The core
does no I/O and never waits.

**Classic mode** (`Config.async_storage_writes` is False). The duties for each Ready, in this order:

 1. If there is a `snapshot`, store it durably. It replaces the log up to its index.
 2. Store `entries` in the log. An entry replaces the one at its index and all behind that. Store
    `hard_state` if there is one. If `must_sync` is true, all of this must be durable before steps 4
    and 6. If it is false, only the commit index moved, and the write may stay in a buffer.
 3. Make the results of 1 and 2 visible in the `Storage` that the core reads.
 4. Send `messages`; keep the order for each member. Only a leader's messages (MsgApp, MsgSnap,
    MsgHeartbeat) may be sent before step 2. All others promise what step 2 stores. Call
    `report_snapshot` when a MsgSnap has arrived or failed, and `report_unreachable` when a member
    cannot be reached. A member ignores a snapshot whose configuration does not contain it. So
    `Storage.snapshot` should return a recent one, or the server sends its newest applied state.
 5. If there is a `snapshot`, load it into the state machine. Then apply `committed_entries` in
    order. For an entry of one of the two configuration change types call
    `RawNode.apply_conf_change`. If the server refuses the change, call it with node id 0; every
    member must decide the same. A ConfChangeError means that no member can make this change:
    continue with the next entry.
 6. Call `advance(ready)`. Do not take another Ready before that. Ticks and messages may come in.
 7. Answer each read of `read_states` when the state machine has applied the index of that read.
 8. Never change a Ready or anything that was given to the core, also not after `advance`.

**Asynchronous mode.** The driver does not call `advance`, and may take a Ready while it still works
on earlier ones. Storing and applying come as messages to two local threads. Each thread must handle
its messages in order:

 a. MsgStorageAppend, to `APPEND_THREAD`: store `snapshot`, `entries` and, if `term` is not 0, the
    hard state (`term`, `vote`, `commit`). Make it visible in the `Storage`. When it is durable,
    deliver every message of `responses`: those to this member by `RawNode.step`, the others over
    the network. A write without entries, snapshot, new term or new vote need not wait for the disk,
    but its responses must not overtake those of earlier writes. One sync may serve several writes.
 b. MsgStorageApply, to `APPLY_THREAD`: apply `entries` as in step 5, then deliver `responses`.
 c. Send all other messages at once. The core itself keeps back what has to wait for the disk.
 d. Load a snapshot into the state machine before you deliver its MsgStorageAppendResp. Until then
    the core hands out no entries. Skip entries that were handed out earlier if the snapshot covers
    them, also their configuration changes, but deliver their responses.
 e. `must_sync`, `entries`, `hard_state`, `snapshot` and `committed_entries` repeat what the
    messages contain. They are there for metrics and tests.
 f. Steps 7 and 8 hold here too.

Source: etcd raft's Ready has the same order of duties; Raft thesis 10.2.1 explains why a leader may
send before it has stored.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum

from kvorum.proto.raftpb import Entry, HardState, Message, Snapshot


class StateRole(IntEnum):
    """What a member is in its term."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2
    PRE_CANDIDATE = 3


@dataclass(frozen=True, slots=True)
class SoftState:
    """What a member may forget: who leads (0: nobody known) and what itself is."""

    lead: int
    role: StateRole


@dataclass(frozen=True, slots=True)
class ReadState:
    """A read may be served from the state machine once that has applied `index`."""

    index: int
    context: bytes


@dataclass(slots=True, init=False)
class Ready:
    """Things to do, in one piece. See the module for the order.

    Attributes:
        soft_state: the role or leader, when it changed.
        hard_state: term, vote and commit index, when one of them changed.
        read_states: reads that were confirmed.
        entries: to be stored.
        snapshot: to be stored and to take the place of the state machine.
        committed_entries: to be applied.
        messages: to be sent.
        must_sync: what is stored must be durable before messages that follow it are sent.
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
