"""Checks each step of one member's Raft core: terms, votes, campaigns and a follower's log.

It stands between the core and its driver, a whole member or `raft_member`. It keeps its own record
of what the core was told, and compares the core's reaction with the rules of Raft. What a leader
does is checked in `raft_leadership`, and what spans members in `raft_checks`.
"""

from collections.abc import Callable
from math import inf
from typing import Any, NamedTuple

from kvorum.proto.raftpb import Message, MessageType
from kvorum.raft import Config, RaftError, RawNode, Ready, StateRole
from tests.simulation.checks.raft_checks import (
    Position,
    Promises,
    RaftHistory,
    Read,
    Stored,
    is_change,
    is_quorum,
)
from tests.simulation.checks.raft_leadership import Leadership

_TRANSFER = b"CampaignTransfer"
_FROM_LEADER = frozenset({MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP})
_REQUESTS = {
    MessageType.VOTE: MessageType.VOTE_RESP,
    MessageType.PRE_VOTE: MessageType.PRE_VOTE_RESP,
}
_GRANTS = {
    StateRole.CANDIDATE: MessageType.VOTE_RESP,
    StateRole.PRE_CANDIDATE: MessageType.PRE_VOTE_RESP,
}
_OTHER_INPUTS = (
    "propose",
    "propose_batch",
    "propose_conf_change",
    "apply_conf_change",
    "report_disconnected",
    "step_down",
)
_TICK = Message(MessageType.BEAT)
_LOCAL = Message(MessageType.PROP)
"""These two stand for inputs that are not messages."""


class _State(NamedTuple):
    term: int
    vote: int
    role: StateRole
    lead: int
    committed: int
    last: Position


class ObservedNode:
    """A `RawNode` whose every input and output is checked."""

    def __init__(self, config: Config, history: RaftHistory, disk: Callable[[], Stored]) -> None:
        self._raw = raw = RawNode(config)
        self.raft, self.has_ready, self.id = raw.raft, raw.has_ready, config.id
        self._config, self._history, self._name = config, history, f"{config.id:x}"
        self._leadership: Leadership | None = None
        self._ticks = 0
        self._heard_tick = -inf
        """When it last heard the leader that it still follows."""
        self._grants: set[int] = set()
        self._handed_out = self.raft.log.applied
        """The last entry that the driver was given to apply."""
        history.disks[self.id] = disk
        history.check_storage(self._name, config.storage)
        self._state = state = self._read_state()
        loaded = Stored(state.term, state.vote, state.last)
        history.check_kept(self._name, history.promises.setdefault(self.id, Promises()), loaded)
        if loaded != disk():
            self._fail("WAL replay", f"starts with {loaded}, but {disk()} is durable")
        history.check_commit(self._name, state.last, state.committed)
        for name in _OTHER_INPUTS:
            setattr(self, name, self._input(getattr(raw, name)))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._raw, name)

    def _fail(self, check: str, detail: str) -> None:
        self._history.fail(check, f"{self._name} in term {self.raft.term} {detail}")

    def _read_state(self) -> _State:
        raft, log = self.raft, self.raft.log
        last = log.last_index, log.last_term
        return _State(raft.term, raft.vote, raft.role, raft.lead, log.committed, last)

    # Inputs. Each runs as the message that the core makes of it.

    def _input(self, method: Callable[..., Any]) -> Callable[..., Any]:
        return lambda *arguments: self._run(_LOCAL, method, *arguments)

    def step(self, message: Message) -> None:
        if message.from_ == self.id:
            self._history.check_sent(self.id, message)
        self._run(message, self._raw.step, message)
        if message.type == MessageType.STORAGE_APPEND_RESP:
            self._check_stable()

    def tick(self) -> None:
        self._ticks += 1
        self._run(_TICK, self._raw.tick)
        if self._leadership is not None:
            self._leadership.ticked()

    def campaign(self) -> None:
        self._run(Message(MessageType.HUP), self._raw.campaign)

    def forget_leader(self) -> None:
        self._heard_tick = -inf
        self._run(_LOCAL, self._raw.forget_leader)

    def transfer_leader(self, to: int) -> None:
        self._run(Message(MessageType.TRANSFER_LEADER, from_=to), self._raw.transfer_leader, to)

    def report_unreachable(self, peer: int) -> None:
        self._run(Message(MessageType.UNREACHABLE, from_=peer), self._raw.report_unreachable, peer)

    def report_snapshot(self, peer: int, ok: bool) -> None:
        self._run(Message(MessageType.SNAP_STATUS, from_=peer), self._raw.report_snapshot, peer, ok)

    def read_index(self, context: bytes) -> None:
        self._history.read_asked(self.id, self.raft.term, context)
        self._run(_LOCAL, self._raw.read_index, context)

    def advance(self, ready: Ready) -> None:
        """Step the core's messages to itself one by one, so that each is checked."""
        own, self._raw._on_advance = self._raw._on_advance, []
        self._raw.advance(ready)
        for message in own:
            self.step(message)

    # Outputs that no input causes.

    def ready(self) -> Ready:
        ready, history = self._raw.ready(), self._history
        history.check_entries(f"{self._name} stores", self._state.last, ready.entries)
        if ready.snapshot is not None:
            self._handed_out = ready.snapshot.metadata.index
        if entries := ready.committed_entries:
            history.check_entries(f"{self._name} applies", history.committed, entries)
            first, self._handed_out = self._handed_out + 1, entries[-1].index
            if entries[0].index != first or self._handed_out > self._state.committed:
                self._fail("apply order", f"applies {entries}, not {first} up to its commit index")
            # Or a crash could leave a database that is ahead of the WAL. A member that applies
            # unstable entries has to delay its commits instead, which `durability` checks.
            config = self._config
            waits = config.async_storage_writes and not config.apply_unstable
            stored, last = history.disks[self.id](), (self._handed_out, entries[-1].term)
            if waits and not history.has(stored.last, last):
                self._fail("apply before fsync", f"applies {last} with {stored} on disk")
        for state in ready.read_states:
            history.check_read(history.reads[state.context], state.index)
        return ready

    def read_index_now(self) -> int | None:
        index, history = self._raw.read_index_now(), self._history
        if index is not None:
            if self._leadership is None:
                self._fail("read index", "confirms a read, and is no leader")
            read = Read(self.id, self.raft.term, history.reads_count + 1, history.committed[0])
            self._leadership.check_read(read, index)
        return index

    def heartbeat_messages(self) -> list[Message]:
        messages = self._raw.heartbeat_messages()
        for message in messages:
            if message.context or message.term != self.raft.term:
                self._fail("spare heartbeat", f"may repeat {message!r} at any time")
            if message.type == MessageType.HEARTBEAT:
                self._leadership.check_heartbeat(message)
        return messages

    # One step.

    def _run(self, cause: Message, method: Callable[..., Any], *arguments: Any) -> Any:
        raft = self.raft
        counts = len(raft.messages), len(raft.messages_after_append), len(raft.read_states)
        try:
            result = method(*arguments)
        except RaftError:
            self._check(cause, counts, is_refused=True)
            raise
        self._check(cause, counts, is_refused=False)
        return result

    def _check(self, cause: Message, counts: tuple[int, int, int], *, is_refused: bool) -> None:
        raft, kind = self.raft, cause.type
        old = self._state
        new = self._state = self._read_state()
        sent = raft.messages[counts[0] :] + raft.messages_after_append[counts[1] :]
        is_current = cause.term >= old.term and cause.term > 0
        if not is_refused and is_current and kind == _GRANTS.get(old.role) and not cause.reject:
            self._grants.add(cause.from_)
        campaigns = any(one.type in _REQUESTS or one.to == self.id for one in sent) and (
            new.role in _GRANTS
        )
        if campaigns:
            self._check_campaign(cause, old, sent)
        elif new.term != old.term or (cause.term > old.term and not is_refused):
            self._check_term(cause, old)
        if kind in _REQUESTS and cause.term:
            self._check_vote(cause, old, sent)
        elif new.vote != (old.vote if new.term == old.term else 0) and not campaigns:
            self._fail("two votes", f"goes from {old} to {new} on {cause!r}")
        if new.role is not old.role or new.term != old.term:
            self._change_role(cause, old)
        if self._leadership is not None:
            answers = raft.read_states[counts[2] :]
            self._leadership.check(_LOCAL if is_refused else cause, sent, answers, old.committed)
        elif kind in _FROM_LEADER and is_current and not is_refused:
            self._heard_tick = self._ticks
            self._check_following(cause, old, sent)
        elif (new.last, new.committed) != (old.last, old.committed):
            self._fail("log matching", f"goes from {old} to {new} on {cause!r}")
        log = raft.log
        if not log.applied <= self._handed_out or new.committed < old.committed:
            self._fail("apply order", f"has applied {log.applied}, and goes from {old} to {new}")

    def _check_stable(self) -> None:
        """The core reads from the storage what it takes for stored, so that must be there."""
        history, unstable = self._history, self.raft.log.unstable
        stable = history.at(self._state.last, unstable.offset - 1)
        stored = history.disks[self.id]()
        if unstable.snapshot is None and not history.has(stored.last, stable):
            self._fail("stable log", f"takes {stable} for stored, and has {stored} on disk")

    # Terms and elections.

    def _has_lease(self, state: _State) -> bool:
        """Return whether a leader may rely on this member not to help elect another yet."""
        config = self._config
        since = max(self._heard_tick, 0 if config.is_restart else -inf)
        is_recent = state.role is StateRole.LEADER or self._ticks - since < config.election_tick
        return config.check_quorum and is_recent

    def _check_term(self, cause: Message, old: _State) -> None:
        kind, allowed = cause.type, {max(old.term, cause.term)}
        if kind == MessageType.PRE_VOTE or (kind == MessageType.PRE_VOTE_RESP and not cause.reject):
            allowed = {old.term}
        elif kind == MessageType.VOTE and cause.context != _TRANSFER:
            allowed = {old.term} if self._has_lease(old) else {old.term, *allowed}
        if self._state.term not in allowed:
            self._fail("term", f"was {old}, and got {cause!r}")

    def _check_vote(self, request: Message, old: _State, sent: list[Message]) -> None:
        new, is_later = self._state, request.term > old.term
        answers = [one for one in sent if one.type == _REQUESTS[request.type]]
        is_free = is_later or (request.term == old.term and old.vote in {0, request.from_})
        is_up_to_date = (request.log_term, request.index) >= old.last[::-1]
        is_granted = any(not one.reject for one in answers)
        if is_granted and is_later and self._has_lease(old) and request.context != _TRANSFER:
            self._fail("leader lease", f"grants {request!r} within an election timeout")
        if is_granted and not (is_free and is_up_to_date and answers[0].term == request.term):
            self._fail("vote", f"was {old}, and answers {request!r} with {answers}")
        if answers and not is_granted and is_later and is_up_to_date:
            self._fail("vote", f"was {old}, and refuses {request!r}")
        is_cast = is_granted and request.type == MessageType.VOTE
        if new.vote != (request.from_ if is_cast else old.vote if new.term == old.term else 0):
            self._fail("two votes", f"goes from {old} to {new} on {request!r}")

    def _check_campaign(self, cause: Message, old: _State, sent: list[Message]) -> None:
        new, raft, kind = self._state, self.raft, cause.type
        config, is_pre_vote = raft.tracker.config, new.role is StateRole.PRE_CANDIDATE
        is_transfer = kind == MessageType.TIMEOUT_NOW and cause.term >= old.term
        has_timed_out = kind == MessageType.HUP or (
            cause is _TICK and self._ticks - self._heard_tick >= self._config.election_tick
        )
        if is_pre_vote:
            is_due, wanted = has_timed_out, (old.term, old.vote)
        else:
            has_won = old.role is StateRole.PRE_CANDIDATE and is_quorum(config, self._grants)
            is_due = is_transfer or (has_won if self._config.pre_vote else has_timed_out)
            wanted = (cause.term if is_transfer else old.term) + 1, self.id
        if not is_due or (new.term, new.vote) != wanted:
            self._fail("campaign", f"goes from {old} to {new} on {cause!r}")
        unapplied = self._history.logs[new.last[1]][raft.log.applied + 1 : new.committed + 1]
        is_current = raft.log.unstable.snapshot is None and not any(map(is_change, unapplied))
        if self.id not in config.voters | config.outgoing or not is_current:
            self._fail("campaign", f"campaigns in {config}, and has not applied {unapplied}")
        for one in sent:
            claim = (one.index, one.log_term), one.term, one.context == _TRANSFER
            if one.type in _REQUESTS and claim != (new.last, new.term + is_pre_vote, is_transfer):
                self._fail("campaign", f"is {new}, and sends {one!r}")
        self._grants = set()

    def _change_role(self, cause: Message, old: _State) -> None:
        new, grants = self._state, self._grants
        self._heard_tick, self._grants = -inf, set()
        if self._leadership is not None:
            self._leadership.end(is_by_tick=cause is _TICK)
            self._leadership = None
        if new.role is StateRole.LEADER:
            config = self.raft.tracker.config
            is_candidate = (old.role, old.term) == (StateRole.CANDIDATE, new.term)
            if not (is_candidate and self.id in grants and is_quorum(config, grants)):
                self._fail("election", f"was {old}, and leads {config} with the votes {grants}")
            self._history.elected(self.id, new.term, old.last)
            self._leadership = Leadership(self.raft, self._history)

    # Followers.

    def _check_following(self, message: Message, old: _State, sent: list[Message]) -> None:
        """Compare the log, the commit index and the response with the only right ones."""
        history, new = self._history, self._state
        last, committed, acked = old.last, old.committed, None
        if message.type == MessageType.HEARTBEAT:
            committed = max(committed, message.commit)
        elif message.type == MessageType.SNAP:
            metadata = message.snapshot.metadata
            state, end = metadata.conf_state, (metadata.index, metadata.term)
            is_member = self.id in {*state.voters, *state.learners, *state.voters_outgoing}
            if metadata.index > committed and is_member:
                last, committed = last if history.has(last, end) else end, metadata.index
            acked = committed
        elif message.index < committed:
            acked = committed
        elif history.has(last, (message.index, message.log_term)):
            acked = message.index + len(message.entries)
            end = history.at((acked, message.term), acked)
            last = last if history.has(last, end) else end
            committed = max(committed, min(message.commit, acked))
        wanted = StateRole.FOLLOWER, message.from_, committed, last
        if new[2:] != wanted:
            self._fail("follower", f"goes from {old} to {new} on {message!r}, not to {wanted}")
        if new != old:
            history.check_commit(self._name, last, committed)
        if message.type != MessageType.HEARTBEAT:
            # A response that only confirms a new commit index may be saved.
            is_optional = message.type == MessageType.APP and not message.entries
            answers = [None if one.reject else one.index for one in sent]
            if answers != [acked] and not (is_optional and not sent and new != old):
                self._fail("append response", f"was {old}, and answers {message!r} with {sent}")
        elif [one.context or b"" for one in sent] != [message.context or b""]:
            self._fail("heartbeat response", f"answers {message!r} with {sent}")
