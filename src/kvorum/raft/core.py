"""The Raft state machine: the only place where a member's role or term changes.

    step(message) ─▶ terms.py ─▶ follower.py | candidate.py | leader.py ─▶ messages, log

Each role has its own module, and `terms` handles messages of other terms. This one has what they
share: the state, the transitions, and the storage responses. Time is counted in the driver's ticks.

Invariants
    R1  the term never decreases; a member votes once per term
    R2  lead is this member exactly when its role is LEADER
    R3  messages that depend on unstable state wait in `messages_after_append`

Pure: no clock, I/O, logging or globals. The same seed and calls give the same results.

Source: Raft paper, figure 2; Raft thesis 9.6 (pre-vote), 6.2 (check-quorum), 3.10 (transfer).
"""

from typing import Any, Final

from kvorum.proto.raftpb import (
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Snapshot,
)
from kvorum.raft import candidate, election, follower, leader, terms
from kvorum.raft.confchange import configuration_of
from kvorum.raft.config import NO_MEMBER, Config
from kvorum.raft.errors import ProposalDroppedError
from kvorum.raft.log import RaftLog
from kvorum.raft.membership import Configuration
from kvorum.raft.readonly import ReadQueue
from kvorum.raft.ready import ReadState, SoftState, StateRole
from kvorum.raft.sizes import ENTRY_OVERHEAD_BYTES, payload_bytes
from kvorum.raft.trace import TraceEvent, TraceKind
from kvorum.raft.tracker import Tracker

# They carry the election's term, which the sender sets, and not always this member's.
_VOTE_TYPES: Final = frozenset(
    {MessageType.VOTE, MessageType.VOTE_RESP, MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESP}
)
# Proposals and reads are forwarded to the leader of any term.
_TERMLESS_TYPES: Final = frozenset({MessageType.PROP, MessageType.READ_INDEX})
# These promise that an append or vote is durable. Pre-vote responses wait too: they must not be
# given twice in a term that is not stored yet.
_PROMISES: Final = frozenset(
    {MessageType.APP_RESP, MessageType.VOTE_RESP, MessageType.PRE_VOTE_RESP}
)

_HUP: Final[int] = MessageType.HUP
_APP_RESP: Final[int] = MessageType.APP_RESP
_VOTE: Final[int] = MessageType.VOTE
_PRE_VOTE: Final[int] = MessageType.PRE_VOTE
_STORAGE_APPEND_RESP: Final[int] = MessageType.STORAGE_APPEND_RESP
_STORAGE_APPLY_RESP: Final[int] = MessageType.STORAGE_APPLY_RESP

_STEP_OF_ROLE: Final = {
    StateRole.FOLLOWER: follower.step,
    StateRole.PRE_CANDIDATE: candidate.step,
    StateRole.CANDIDATE: candidate.step,
    StateRole.LEADER: leader.step,
}


class Raft:
    """One member's Raft state. `RawNode` drives it, and the role modules operate on it.

    Attributes:
        id, term, vote, role, lead: as in the Raft paper; 0 is no member.
        log, tracker: the Raft log; the configuration and, on a leader, the peers' progress.
        is_learner: this member replicates the log and does not vote.
        messages: to be sent at once.
        messages_after_append: to be sent once earlier appends are durable.
        read_states: confirmed reads, for the driver.
        lead_transferee: the target of a leadership transfer.
        sent_timeout_now: this leader has told a member to campaign. That may win at any time, even
            after the transfer was aborted, and however recently a quorum has heard the leader.
        term_start_index: a leader's first entry of its term. Older entries commit only through it.
        pending_conf_index: the log has no configuration change above this index, and none may be
            proposed until it is applied.
        uncommitted_bytes: the payload of unapplied proposals.
        reads: reads that wait for a heartbeat round.
        early_reads: reads that wait for the term's first commit.
        election_elapsed: ticks since the leader was heard or, on a leader, since the quorum check.
        heartbeat_elapsed: ticks since the last heartbeat.
        randomized_election_timeout: ticks after which this member campaigns.
        leader_lost: the connection to the leader broke, and it has not been heard since.
        restart_ticks: the ticks that are left of the first election timeout after a restart.
    """

    __slots__ = (
        "_trace",
        "config",
        "early_reads",
        "election_elapsed",
        "heartbeat_elapsed",
        "id",
        "is_learner",
        "lead",
        "lead_transferee",
        "leader_lost",
        "log",
        "messages",
        "messages_after_append",
        "pending_conf_index",
        "randomized_election_timeout",
        "read_states",
        "reads",
        "restart_ticks",
        "role",
        "sent_timeout_now",
        "term",
        "term_start_index",
        "tracker",
        "uncommitted_bytes",
        "vote",
    )

    def __init__(self, config: Config) -> None:
        self.config = config
        self.id = config.id
        self._trace = config.trace
        apply_unstable = config.apply_unstable or not config.async_storage_writes
        self.log = RaftLog(config.storage, config.apply_bytes_max, apply_unstable=apply_unstable)
        self.tracker = Tracker(config.id, config.max_inflight_msgs, config.max_inflight_bytes)
        self.term = 0
        self.vote = NO_MEMBER
        self.role = StateRole.FOLLOWER
        self.lead = NO_MEMBER
        self.is_learner = False
        self.messages: list[Message] = []
        self.messages_after_append: list[Message] = []
        self.read_states: list[ReadState] = []
        self.lead_transferee = NO_MEMBER
        self.sent_timeout_now = False
        self.term_start_index = 0
        self.pending_conf_index = 0
        self.uncommitted_bytes = 0
        self.reads = ReadQueue(self.id)
        self.early_reads: list[Message] = []
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.randomized_election_timeout = 0
        self.leader_lost = False
        self.restart_ticks = config.election_tick if config.is_restart else 0

        hard_state, conf_state = config.storage.initial_state()
        self.switch_config(configuration_of(conf_state))
        self._load(hard_state, config.applied)
        self.become_follower(self.term, NO_MEMBER)

    # -- state -------------------------------------------------------------------------------

    def _load(self, hard_state: HardState, applied: int) -> None:
        """Restore the state after a restart.

        The stored commit index may lag the applied index, because it is written without an fsync.
        Whatever is applied or in a snapshot was committed.
        """
        self.log.commit_to(max(hard_state.commit, applied))
        if applied:
            self.log.applied_to(applied, size_bytes=0)
        self.term = hard_state.term
        self.vote = hard_state.vote

    def hard_state(self) -> HardState:
        return HardState(self.term, self.vote, self.log.committed)

    def soft_state(self) -> SoftState:
        return SoftState(self.lead, self.role)

    @property
    def promotable(self) -> bool:
        """Whether this member may campaign."""
        known = self.tracker.progress.get(self.id)
        return known is not None and not known.is_learner and self.log.unstable.snapshot is None

    def emit(self, kind: TraceKind, **details: Any) -> None:
        """Send an event to the trace callback, if there is one."""
        if self._trace is not None:
            self._trace(TraceEvent(kind, self.id, self.term, details))

    def ignore(self, message: Message, reason: str) -> None:
        """Trace that a message had no effect."""
        self.emit(TraceKind.MESSAGE_IGNORED, sender=message.from_, type=message.type, reason=reason)

    def send(self, message: Message) -> None:
        """Queue a message, to be sent now or after the pending appends."""
        if not message.from_:
            message.from_ = self.id
        if message.type in _VOTE_TYPES:
            assert message.term, message  # the caller sets the election's term
        elif message.type not in _TERMLESS_TYPES:
            assert not message.term, message
            message.term = self.term
        if message.type in _PROMISES:
            self.messages_after_append.append(message)
        else:
            self.messages.append(message)

    def acknowledge_own(self, index: int) -> None:
        """Acknowledge the leader's own log up to `index`, once it is durable."""
        waiting = self.messages_after_append
        if waiting:
            last = waiting[-1]
            if last.type == _APP_RESP and last.to == self.id and last.term == self.term:
                # Several proposals in one Ready need only one response.
                last.index = index
                return
        waiting.append(Message(_APP_RESP, self.id, self.id, self.term, 0, index))  # 0: no log term

    # -- roles and terms ---------------------------------------------------------------------

    def become_follower(self, term: int, lead: int) -> None:
        self._reset(term)
        self.lead = lead
        self.role = StateRole.FOLLOWER
        self.emit(TraceKind.BECAME_FOLLOWER, lead=lead)

    def become_pre_candidate(self) -> None:
        """Start a pre-vote. Term and vote do not change."""
        assert self.role is not StateRole.LEADER, self.role
        self.tracker.votes = {}
        self.lead = NO_MEMBER
        self.role = StateRole.PRE_CANDIDATE
        self.emit(TraceKind.BECAME_PRE_CANDIDATE)

    def become_candidate(self) -> None:
        assert self.role is not StateRole.LEADER, self.role
        self._reset(self.term + 1)
        self.vote = self.id
        self.role = StateRole.CANDIDATE
        self.emit(TraceKind.BECAME_CANDIDATE)

    def become_leader(self) -> None:
        """Become the leader and append an empty entry.

        Entries of earlier terms commit only through that entry (Raft paper, 5.4.2).
        """
        assert self.role is StateRole.CANDIDATE, self.role
        self._reset(self.term)
        self.lead = self.id
        self.role = StateRole.LEADER
        own = self.tracker.progress[self.id]
        own.become_replicate()
        own.recent_active = True
        # The uncommitted tail may hold a configuration change. Waiting until it is all applied is
        # cheaper than scanning it.
        self.pending_conf_index = self.log.last_index
        self.term_start_index = self.log.last_index + 1
        self.emit(TraceKind.BECAME_LEADER)
        leader.append(self, [Entry(EntryType.NORMAL, self.term, self.term_start_index)])

    def forget_leader(self) -> None:
        """Forget the leader, keeping the term and the running election timeout."""
        assert self.role is StateRole.FOLLOWER, self.role
        self.emit(TraceKind.LEADER_FORGOTTEN, lead=self.lead)
        self.lead = NO_MEMBER

    def follow(self, lead: int) -> None:
        """Stay or become a follower of `lead`, which was just heard."""
        if self.role is not StateRole.FOLLOWER:
            self.become_follower(self.term, lead)
        self.election_elapsed = 0
        self.leader_lost = False
        self.lead = lead

    def cast_vote(self, candidate_id: int) -> None:
        assert self.vote in {NO_MEMBER, candidate_id}, self.vote  # R1
        self.vote = candidate_id
        self.election_elapsed = 0

    def _reset(self, term: int) -> None:
        assert term >= self.term, (term, self.term)  # R1
        if term != self.term:
            self.term = term
            self.vote = NO_MEMBER
        self.lead = NO_MEMBER
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.leader_lost = False
        # Redraw each term: members with the same timeout would split every vote.
        ticks = self.config.election_tick
        self.randomized_election_timeout = self.config.rng.randrange(ticks, 2 * ticks)
        self.lead_transferee = NO_MEMBER
        self.sent_timeout_now = False
        self.pending_conf_index = 0
        self.term_start_index = 0
        self.uncommitted_bytes = 0
        self.reads = ReadQueue(self.id)
        self.early_reads = []
        self.tracker.restart(self.log.last_index)

    # -- input -------------------------------------------------------------------------------

    def tick(self) -> None:
        if self.restart_ticks:
            self.restart_ticks -= 1
        if self.role is StateRole.LEADER:
            leader.tick(self)
        else:
            election.tick(self)

    def step(self, message: Message) -> None:
        """Handle a message from a peer, the driver or the storage.

        Raises:
            ProposalDroppedError: a proposal was dropped.
            MalformedMessageError: the message is inconsistent.
            LogDamagedError: this member's log contradicts the cluster's.
        """
        kind = message.type
        if (message.term != self.term or not message.term) and not terms.settle(self, message):
            return
        if kind == _STORAGE_APPEND_RESP:
            self._stored(message)
        elif kind == _STORAGE_APPLY_RESP:
            self._applied(message)
        elif kind in (_VOTE, _PRE_VOTE):
            election.handle_vote_request(self, message)
        elif kind == _HUP:
            election.start(self, election.first_campaign(self))
        else:
            _STEP_OF_ROLE[self.role](self, message)

    # -- storage -----------------------------------------------------------------------------

    def _stored(self, message: Message) -> None:
        if message.index:  # 0 if the write has made no entries stable
            self.log.unstable.stored_to(message.index, message.log_term)
        if message.snapshot is not None:
            self.snapshot_stored(message.snapshot)

    def snapshot_stored(self, snapshot: Snapshot) -> None:
        """Record that a snapshot is durable and has replaced the state machine."""
        index = snapshot.metadata.index
        self.log.unstable.snapshot_stored(index)
        self.applied_to(index, size_bytes=0)

    def _applied(self, message: Message) -> None:
        entries = message.entries
        if entries:
            payload = payload_bytes(entries)
            self.applied_to(entries[-1].index, payload + ENTRY_OVERHEAD_BYTES * len(entries))
            # It could go negative on a member that was elected after they were proposed.
            self.uncommitted_bytes = max(0, self.uncommitted_bytes - payload)

    def applied_to(self, index: int, size_bytes: int) -> None:
        """Record that the state machine has applied everything up to `index`."""
        # A snapshot may have overtaken entries that were being applied.
        index = max(index, self.log.applied)
        self.log.applied_to(index, size_bytes)
        if self.role is StateRole.LEADER:
            self.leave_joint_if_due()

    def leave_joint_if_due(self) -> None:
        """On a leader, propose to leave a joint configuration that has `auto_leave`."""
        if not self.tracker.config.auto_leave or self.log.applied < self.pending_conf_index:
            return
        try:
            leader.propose(self, [Entry(EntryType.CONF_CHANGE_V2)])
        except ProposalDroppedError:
            # A leadership transfer is in progress. Whichever member ends up leading retries.
            return
        self.emit(TraceKind.AUTO_LEAVE_STARTED)

    # -- configuration -----------------------------------------------------------------------

    def switch_config(self, config: Configuration) -> ConfState:
        """Switch to the configuration of a committed change or a snapshot."""
        self.tracker.install(config, self.log.last_index)
        self.is_learner = self.id in config.learners
        self.emit(TraceKind.CONFIG_SWITCHED, configuration=str(config))
        if self.role is StateRole.LEADER:
            if self.id in config.all_voters:
                leader.config_switched(self)
            elif self.config.step_down_on_removal:
                self.become_follower(self.term, NO_MEMBER)
        return config.conf_state()
