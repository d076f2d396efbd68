"""`RawNode`: the Raft core's API, with inputs as methods and outputs as `Ready`.

Not thread-safe. See `ready` for the driver's duties.
"""

from typing import Final

from kvorum.proto.raftpb import (
    ConfChange,
    ConfChangeV2,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    Snapshot,
)
from kvorum.raft import leader
from kvorum.raft.confchange import changed, encode_change
from kvorum.raft.config import APPEND_THREAD, APPLY_THREAD, NO_MEMBER, Config
from kvorum.raft.core import Raft
from kvorum.raft.errors import LocalMessageError, PeerNotFoundError
from kvorum.raft.ready import Ready, SoftState, StateRole

_THREADS: Final = frozenset({APPEND_THREAD, APPLY_THREAD})
_STORAGE_TYPES: Final = frozenset({MessageType.STORAGE_APPEND_RESP, MessageType.STORAGE_APPLY_RESP})
_LOCAL_TYPES: Final = _STORAGE_TYPES | {
    MessageType.HUP,
    MessageType.BEAT,
    MessageType.UNREACHABLE,
    MessageType.SNAP_STATUS,
    MessageType.CHECK_QUORUM,
    MessageType.STORAGE_APPEND,
    MessageType.STORAGE_APPLY,
    MessageType.FORGET_LEADER,
}
_RESPONSE_TYPES: Final = frozenset(
    {
        MessageType.APP_RESP,
        MessageType.VOTE_RESP,
        MessageType.PRE_VOTE_RESP,
        MessageType.HEARTBEAT_RESP,
        MessageType.READ_INDEX_RESP,
    }
)


class RawNode:
    """One member, driven by ticks, messages and proposals.

    Attributes:
        raft: the member's state, read-only: `.term`, `.lead`, `.role`, `.log.committed`,
            `.log.applied`, `.log.last_index`, `.is_learner`.

    Raises:
        LogDamagedError: the stored HardState and log contradict each other.
        ConfChangeError: the stored configuration is inconsistent.
    """

    __slots__ = ("_async", "_hard_state", "_on_advance", "_out", "_soft_state", "raft")

    def __init__(self, config: Config) -> None:
        self.raft = Raft(config)
        self._async = config.async_storage_writes
        self._soft_state = self.raft.soft_state()
        self._hard_state = self.raft.hard_state()
        self._out: Ready | None = None  # classic mode: the Ready that awaits `advance`
        self._on_advance: list[Message] = []

    @property
    def id(self) -> int:
        return self.raft.id

    @property
    def term(self) -> int:
        return self.raft.term

    @property
    def lead(self) -> int:
        """The leader's ID, or 0 if it is unknown."""
        return self.raft.lead

    @property
    def role(self) -> StateRole:
        return self.raft.role

    @property
    def committed(self) -> int:
        return self.raft.log.committed

    # -- input -------------------------------------------------------------------------------

    def tick(self) -> None:
        self.raft.tick()

    def campaign(self) -> None:
        """Start an election, with pre-vote if that is enabled. A leader ignores it."""
        self.raft.step(Message(MessageType.HUP, from_=self.raft.id))

    def propose(self, data: bytes) -> None:
        """Propose one entry.

        Raises:
            ProposalDroppedError: see its `reason`.
        """
        self.propose_batch([data])

    def propose_batch(self, batch: list[bytes]) -> None:
        """Propose entries atomically and in order. A follower forwards them in one message.

        Success does not mean that they will commit.

        Args:
            batch: at least one entry's data.

        Raises:
            ProposalDroppedError: all were dropped.

        Cost on a leader: 0.25 to 0.4 µs an entry in batches of 50 or more, and 2 µs for a single
        one in pure Python.
        """
        assert batch
        raft = self.raft
        if raft.role is StateRole.LEADER:
            leader.propose_data(raft, batch)
            return
        entries = [Entry(0, 0, 0, data) for data in batch]  # normal; the leader sets term and index
        raft.step(Message(MessageType.PROP, from_=raft.id, entries=entries))

    def propose_conf_change(self, change: ConfChange | ConfChangeV2) -> None:
        """Propose a configuration change. An empty `ConfChangeV2` leaves a joint one.

        A leader allows one pending change at a time. It replaces any other, or an invalid one, with
        an empty entry.

        Raises:
            ProposalDroppedError: it was dropped.
        """
        entries = [encode_change(change)]
        self.raft.step(Message(MessageType.PROP, from_=self.raft.id, entries=entries))

    def apply_conf_change(self, change: ConfChange | ConfChangeV2) -> ConfState:
        """Apply a committed configuration change and return the new ConfState.

        Call it for each committed change, in order, before later entries are applied. Apply a
        change that the server rejects with node ID 0.

        Raises:
            ConfChangeError: the change is invalid. Every member keeps its configuration.
        """
        config = changed(
            self.raft.tracker.config,
            change.as_v2() if isinstance(change, ConfChange) else change,
        )
        return self.raft.switch_config(config)

    def step(self, message: Message) -> None:
        """Handle a message from another member or from a local thread.

        The network layer must reject senders that claim to be `APPEND_THREAD` or `APPLY_THREAD`.

        Raises:
            LocalMessageError: another member sent a local message type.
            PeerNotFoundError: a response came from a non-member.
            ProposalDroppedError: a forwarded proposal was dropped.
            MalformedMessageError: the message is inconsistent.
            LogDamagedError: this member's log contradicts the cluster's; it must stop.
        """
        kind, sender = message.type, message.from_
        if kind in _LOCAL_TYPES:
            if sender not in _THREADS or kind not in _STORAGE_TYPES:
                raise LocalMessageError
        elif kind in _RESPONSE_TYPES:
            raft = self.raft
            if sender not in raft.tracker.progress and sender != raft.id:
                raise PeerNotFoundError
        self.raft.step(message)

    def read_index(self, context: bytes) -> None:
        """Request a read index, which arrives as a `ReadState`.

        None arrives without a leader, after a leader change, or if a message is lost: retry. A
        leader that is the only voter responds in the next Ready.

        Args:
            context: returned with the result. Never repeat one in a cluster with stock members,
                not even on a retry: their leader would confirm reads too early (see `readonly`).
        """
        raft = self.raft
        term = raft.term if raft.config.fewer_messages else 0
        raft.step(Message(MessageType.READ_INDEX, log_term=term, entries=[Entry(data=context)]))

    def read_index_now(self) -> int | None:
        """Return the read index if no peer has to confirm it, else None.

        That holds on a leader that is the only voter or uses lease-based reads, once it has
        committed in its term.
        """
        return leader.read_index_now(self.raft)

    def transfer_leader(self, to: int) -> None:
        """Start a leadership transfer to `to`. Proposals are dropped meanwhile.

        It is aborted silently after an election timeout, and ignored if `to` is not a voter.
        """
        self.raft.step(Message(MessageType.TRANSFER_LEADER, from_=to))

    def forget_leader(self) -> None:
        """Let a follower grant votes although it heard the leader recently."""
        self.raft.step(Message(MessageType.FORGET_LEADER))

    def step_down(self) -> None:
        """Become a follower without a leader, as after a restart.

        Unlike `forget_leader`, it keeps the promise to ignore votes for an election timeout.
        """
        raft = self.raft
        raft.become_follower(raft.term, NO_MEMBER)
        raft.restart_ticks = raft.config.election_tick

    def report_unreachable(self, peer: int) -> None:
        """Report that a message to `peer` could not be sent."""
        self.raft.step(Message(MessageType.UNREACHABLE, from_=peer))

    def report_disconnected(self, peer: int) -> None:
        """Report a broken connection. A follower campaigns sooner if `peer` is its leader.

        Hearing from the leader again cancels that.
        """
        raft = self.raft
        if raft.role is StateRole.FOLLOWER and raft.lead == peer:
            raft.leader_lost = True

    def report_snapshot(self, peer: int, ok: bool) -> None:
        """Report whether a snapshot reached `peer`.

        Until this is called, or the peer catches up, nothing else is sent to it.
        """
        self.raft.step(Message(MessageType.SNAP_STATUS, from_=peer, reject=not ok))

    def heartbeat_messages(self) -> list[Message]:
        """Build a leader's heartbeats, or a follower's heartbeat response, without side effects.

        They may be sent later and repeatedly, like delayed duplicates: their term and commit index
        stay valid. They confirm no reads.
        """
        raft = self.raft
        if raft.role is StateRole.LEADER:
            committed = raft.log.committed
            return [
                Message(
                    MessageType.HEARTBEAT,
                    member,
                    raft.id,
                    raft.term,
                    commit=min(progress.match, committed),
                )
                for member, progress in raft.tracker.peers
            ]
        if raft.lead:
            return [Message(MessageType.HEARTBEAT_RESP, raft.lead, raft.id, raft.term)]
        return []

    # -- output ------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Return whether a Ready is pending. Cheap: it allocates nothing."""
        raft = self.raft
        log = raft.log
        return (
            bool(raft.messages or raft.messages_after_append or raft.read_states)
            or log.unstable.has_next
            or log.has_next_committed
            or self._hard_state_changed()
            or self._soft_state.lead != raft.lead
            or self._soft_state.role is not raft.role
            or log.unstable.next_snapshot() is not None
        )

    def ready(self) -> Ready:
        """Return the pending work. In classic mode, call `advance` before the next."""
        assert self._out is None, "advance() was not called for the Ready before"
        raft, log = self.raft, self.raft.log
        hard_state = self._next_hard_state()
        entries = log.unstable.next_entries()
        ready = Ready(
            soft_state=self._next_soft_state(),
            hard_state=hard_state,
            read_states=raft.read_states,
            entries=entries,
            snapshot=log.unstable.next_snapshot(),
            committed_entries=log.hand_out_committed(),
            messages=raft.messages,
            must_sync=bool(entries) or self._vote_is_new(hard_state),
        )
        held, raft.messages_after_append = raft.messages_after_append, []
        raft.messages = []
        raft.read_states = []
        if self._async:
            self._add_storage_messages(ready, held)
        else:
            self._hold_until_advance(ready, held)
            self._out = ready
        log.unstable.hand_out()
        if hard_state is not None:
            self._hard_state = hard_state
        return ready

    def advance(self, ready: Ready) -> None:
        """In classic mode, report that `ready` has been stored, sent and applied."""
        assert not self._async, "with asynchronous storage the two threads answer"
        assert self._out is ready, "not the Ready that was taken last"
        self._out = None
        answers, self._on_advance = self._on_advance, []
        step = self.raft.step
        for message in answers:
            step(message)

    def _hard_state_changed(self) -> bool:
        raft, known = self.raft, self._hard_state
        return (
            raft.log.committed != known.commit or raft.term != known.term or raft.vote != known.vote
        )

    def _next_hard_state(self) -> HardState | None:
        return self.raft.hard_state() if self._hard_state_changed() else None

    def _vote_is_new(self, hard_state: HardState | None) -> bool:
        known = self._hard_state
        return hard_state is not None and (
            hard_state.term != known.term or hard_state.vote != known.vote
        )

    def _next_soft_state(self) -> SoftState | None:
        raft, known = self.raft, self._soft_state
        if known.lead == raft.lead and known.role is raft.role:
            return None
        self._soft_state = raft.soft_state()
        return self._soft_state

    def _add_storage_messages(self, ready: Ready, held: list[Message]) -> None:
        """Add the messages to the local threads. `held` are sent once the append is durable."""
        append = ready.entries or ready.hard_state or ready.snapshot or held
        if append:
            hard_state = ready.hard_state or _NO_HARD_STATE
            stored = self._storage_append_response(ready.snapshot)
            if stored is not None:
                held.append(stored)
            ready.messages.append(
                Message(
                    MessageType.STORAGE_APPEND,
                    APPEND_THREAD,
                    self.raft.id,
                    hard_state.term,
                    entries=ready.entries,
                    commit=hard_state.commit,
                    snapshot=ready.snapshot,
                    vote=hard_state.vote,
                    responses=held,
                )
            )
        if ready.committed_entries:
            ready.messages.append(
                Message(
                    MessageType.STORAGE_APPLY,
                    APPLY_THREAD,
                    self.raft.id,
                    entries=ready.committed_entries,
                    responses=[self._storage_apply_response(ready.committed_entries)],
                )
            )

    def _hold_until_advance(self, ready: Ready, held: list[Message]) -> None:
        """Add `held`, which depend on the write, to `ready`. This member's own await `advance`."""
        own = self._on_advance
        for message in held:
            (own if message.to == self.raft.id else ready.messages).append(message)
        stored = self._storage_append_response(ready.snapshot)
        if stored is not None:
            own.append(stored)
        if ready.committed_entries:
            own.append(self._storage_apply_response(ready.committed_entries))

    def _storage_append_response(self, snapshot: Snapshot | None) -> Message | None:
        """Build the response that marks the current log as stable, or None if it already is.

        A write without entries carries one too while entries are unstable, with the current term.
        Their own response is ignored after a term change (they may be about to be overwritten), and
        no later one might come.
        """
        raft = self.raft
        unstable = raft.log.unstable
        if not unstable.entries and snapshot is None:
            return None
        response = Message(
            MessageType.STORAGE_APPEND_RESP, raft.id, APPEND_THREAD, raft.term, snapshot=snapshot
        )
        if unstable.entries:
            response.index, response.log_term = raft.log.last_index, raft.log.last_term
        return response

    def _storage_apply_response(self, entries: list[Entry]) -> Message:
        return Message(MessageType.STORAGE_APPLY_RESP, self.raft.id, APPLY_THREAD, entries=entries)


_NO_HARD_STATE: Final = HardState()
