"""Checks each step of a Raft leader, for one term: what it appends, sends, commits and confirms.

It judges by the responses that the leader was given, never by the leader's own `Progress`.
"""

from collections import defaultdict
from dataclasses import dataclass, field

from kvorum.proto.raftpb import Message, MessageType
from kvorum.raft import NO_LIMIT
from kvorum.raft.core import Raft
from kvorum.raft.progress import ProgressState
from kvorum.raft.ready import ReadState
from tests.simulation.checks.raft_checks import RaftHistory, Read, is_change, is_quorum

_RESPONSES = frozenset({MessageType.APP_RESP, MessageType.HEARTBEAT_RESP})


@dataclass
class _Peer:
    """What the leader can know of a member.

    Attributes:
        acked: the highest index that it has acknowledged in this term.
        heard_tick: when its last response arrived.
        confirmed_reads: it was still in this term after so many reads had begun.
        probe: the index of the last append, while the leader probes.
        is_probed: a probe with entries has had no response.
        responses: to heartbeats, in this heartbeat interval.
        is_reprobed: one of them has allowed the probe to be resent.
        window: the last indexes of the pipelined appends that it has not acknowledged.
    """

    acked: int = 0
    heard_tick: int | None = None
    confirmed_reads: int = 0
    probe: int | None = None
    is_probed: bool = False
    responses: int = 0
    is_reprobed: bool = False
    window: list[int] = field(default_factory=list)


class Leadership:
    def __init__(self, raft: Raft, history: RaftHistory) -> None:
        self._raft, self._history, self._term = raft, history, raft.term
        self._log = history.logs[raft.term]
        self._config = raft.tracker.config
        self._peers: defaultdict[int, _Peer] = defaultdict(_Peer)
        self._peers[raft.id].acked = len(self._log) - 1  # it was stored before the vote
        self._contexts: dict[bytes, int] = {}
        """How many reads had begun when a heartbeat first had each context."""
        self._ticks = self._heartbeat_tick = self._transfer_tick = 0
        self._grace_tick = 0
        """An election, a transfer and a new configuration each restart the quorum check."""
        self._transferee = 0

    def _fail(self, check: str, detail: str) -> None:
        self._history.fail(check, f"leader {self._raft.id:x} of term {self._term} {detail}")

    def check(
        self, cause: Message, sent: list[Message], answers: list[ReadState], committed: int
    ) -> None:
        """Check one step, before which the commit index was `committed`."""
        raft, log = self._raft, self._raft.log
        if raft.tracker.config is not self._config:
            self._config, self._grace_tick = raft.tracker.config, self._ticks
            for member in self._peers.keys() - self._config.members:
                del self._peers[member]
        is_response = cause.type in _RESPONSES and cause.term == self._term
        if is_response:
            self._note_response(cause)
        elif cause.type in {MessageType.SNAP_STATUS, MessageType.UNREACHABLE}:
            self._peers[cause.from_].is_probed = False
        if log.last_index != len(self._log) - 1:
            self._check_appended()
        if raft.lead_transferee != self._transferee:
            self._transferee, self._transfer_tick = raft.lead_transferee, self._ticks
            self._grace_tick = self._ticks
        if log.committed != committed:
            self._check_commit()
        for message in sent:
            self._check_sent(message)
        for answer in answers:
            self.check_read(self._history.reads[answer.context], answer.index)
        if is_response:
            self._check_reaction(cause, sent)
        if sent or cause.from_:
            self._check_progress()

    def _note_response(self, response: Message) -> None:
        peer = self._peers[response.from_]
        peer.heard_tick = self._ticks
        if response.type == MessageType.HEARTBEAT_RESP:
            peer.responses += 1
            if peer.is_probed and not peer.is_reprobed:
                peer.is_probed, peer.is_reprobed = False, True
            reads = self._contexts.get(response.context, 0)
            peer.confirmed_reads = max(peer.confirmed_reads, reads)
            return
        peer.is_probed = False
        if not response.reject and peer.acked < response.index < len(self._log):
            peer.acked = response.index
            peer.window = [index for index in peer.window if index > peer.acked]

    # The log.

    def _check_appended(self) -> None:
        raft, known = self._raft, self._log
        if raft.log.last_index < len(known) or 0 != self._transferee == raft.lead_transferee:
            self._fail("leader's log", f"changes its end from {len(known) - 1}, not by a proposal")
        for entry in raft.log.slice(len(known), raft.log.last_index + 1, NO_LIMIT):
            if (entry.index, entry.term) != (len(known), self._term):
                self._fail("leader's log", f"appends {entry} at {len(known)}")
            if is_change(entry) and any(map(is_change, known[raft.log.applied + 1 :])):
                self._fail("two changes", f"appends {entry} before the last change is applied")
            known.append(entry)

    def _has_quorum_for(self, index: int) -> bool:
        members = [member for member, peer in self._peers.items() if peer.acked >= index]
        return is_quorum(self._config, members)

    def _check_commit(self) -> None:
        index = self._raft.log.committed
        if self._log[index].term != self._term:
            self._fail("commit of an old term", f"commits {self._log[index]} by counting")
        if not self._has_quorum_for(index):
            self._fail("commit without a quorum", f"commits {index} with {dict(self._peers)}")
        self._history.commit(self._raft.id, (index, self._term), self._config)

    # Messages.

    def _check_sent(self, message: Message) -> None:
        kind, history = message.type, self._history
        if kind == MessageType.APP:
            self._check_append(message)
        elif kind == MessageType.HEARTBEAT:
            self.check_heartbeat(message)
            self._heartbeat_tick = self._ticks
            if message.context:
                self._contexts.setdefault(message.context, history.reads_count)
        elif kind == MessageType.READ_INDEX_RESP:
            self.check_read(history.reads[message.entries[0].data], message.index)
        elif kind == MessageType.SNAP:
            metadata = message.snapshot.metadata
            if not history.has(history.committed, (metadata.index, metadata.term)):
                self._fail("snapshot", f"sends {metadata}, which is not committed")
        elif kind == MessageType.TIMEOUT_NOW:
            peer, voters = self._peers[message.to], self._config.all_voters
            is_voter = message.to in voters or self._raft.id not in voters
            if not is_voter or peer.acked != len(self._log) - 1:
                self._fail("transfer", f"hands over to {peer}, at index {len(self._log) - 1}")

    def check_heartbeat(self, message: Message) -> None:
        """A heartbeat names no entry, so the receiver commits whatever it has at that index."""
        if message.commit > min(self._peers[message.to].acked, self._raft.log.committed):
            self._fail("heartbeat", f"sends {message!r} to {self._peers[message.to]}")

    def _check_append(self, message: Message) -> None:
        raft, entries, last = self._raft, message.entries, (len(self._log) - 1, self._term)
        end = message.index + len(entries)
        if (
            not self._history.has(last, (message.index, message.log_term))
            or message.commit > raft.log.committed
            or (entries and (entries[0].index, entries[-1].index) != (message.index + 1, end))
        ):
            self._fail("log matching", f"has the log {last}, and sends {message!r}")
        self._history.check_entries(f"{raft.id:x} sends", last, entries)
        peer, state = self._peers[message.to], raft.tracker.progress[message.to].state
        if state is ProgressState.PROBE:
            if peer.is_probed:
                self._fail("flow control", f"probes again without a response: {message!r}")
            peer.probe, peer.is_probed = message.index, bool(entries)
        elif state is ProgressState.SNAPSHOT:
            self._fail("flow control", f"sends {message!r} beside a snapshot")
        elif entries:
            if peer.window and message.index != peer.window[-1]:
                self._fail("flow control", f"sends {message!r} after {peer.window}")
            peer.window.append(end)

    # Progress.

    def _check_reaction(self, response: Message, sent: list[Message]) -> None:
        """Require the step forward that a response allows. A retry would hide its absence."""
        raft, member = self._raft, response.from_
        peer, progress = self._peers[member], raft.tracker.progress.get(member)
        if progress is None or progress.state is ProgressState.SNAPSHOT:
            return
        appends = [one for one in sent if one.type == MessageType.APP and one.to == member]
        if response.type == MessageType.HEARTBEAT_RESP:
            may_wait = progress.waiting and peer.responses > 1
            if peer.acked < len(self._log) - 1 and not appends and not may_wait:
                self._fail("stalled follower", f"sends nothing to {peer}, which is behind")
        elif response.reject:
            is_news = peer.acked < response.index and (peer.window or peer.probe == response.index)
            if is_news and not appends:
                self._fail("stalled follower", f"does not probe {peer} after {response!r}")
            if appends and appends[0].index >= response.index > peer.acked:
                self._fail("stalled follower", f"answers {response!r} with {appends[0]!r}")
        elif (
            raft.log.committed < peer.acked
            and self._log[peer.acked].term == self._term
            and self._has_quorum_for(peer.acked)
            and raft.id in self._config.all_voters
        ):
            self._fail("stalled commit", f"does not commit {peer.acked}, which a quorum has")

    def _check_progress(self) -> None:
        for member, progress in self._raft.tracker.peers:
            peer = self._peers[member]
            if progress.state is not ProgressState.REPLICATE:
                peer.window = []
            if progress.state is not ProgressState.PROBE:
                peer.probe, peer.is_probed = None, False
            if progress.match != peer.acked or not progress.match < progress.next <= len(self._log):
                self._fail("progress", f"has match {progress.match}, next {progress.next}: {peer}")
            count = len(progress.inflights)
            if count != len(peer.window) or count > self._raft.config.max_inflight_msgs:
                self._fail("flow control", f"counts {count} appends in flight to {peer}")
            inflights = progress.inflights
            if inflights.bytes_total != sum(size for _, size in inflights._window):
                self._fail("flow control", f"counts {inflights.bytes_total} bytes for {peer}")

    # Reads.

    def check_read(self, read: Read, index: int) -> None:
        """Require a commit in this term, and a quorum that was in it after the read began."""
        members = [one for one, peer in self._peers.items() if peer.confirmed_reads >= read.number]
        members += [self._raft.id, *([read.member] if read.term == self._term else [])]
        if self._log[index].term != self._term or not is_quorum(self._config, members):
            self._fail("read index", f"confirms {read} at {index} with {dict(self._peers)}")
        self._history.check_read(read, index)

    # Time.

    def _has_heard_quorum(self, ticks: int) -> bool:
        heard = [
            member
            for member, peer in self._peers.items()
            if peer.heard_tick is not None and peer.heard_tick >= self._ticks - ticks
        ]
        return is_quorum(self._config, [self._raft.id, *heard])

    def ticked(self) -> None:
        """Check a leader that is still one after a tick."""
        config = self._raft.config
        self._ticks += 1
        if self._raft.heartbeat_elapsed == 0:
            for peer in self._peers.values():
                peer.responses, peer.is_reprobed = 0, False
        # A response counts at the next quorum check, and is missed at the one after.
        limit = 2 * config.election_tick
        is_checked = config.check_quorum and self._ticks - self._grace_tick >= limit
        if is_checked and not self._has_heard_quorum(limit - 1):
            self._fail("check quorum", f"stays at tick {self._ticks}: {dict(self._peers)}")
        if self._transferee and self._ticks - self._transfer_tick > config.election_tick:
            self._fail("transfer", "drops proposals for more than an election timeout")
        silent_ticks = self._ticks - max(self._heartbeat_tick, self._grace_tick)
        if self._raft.tracker.peers and silent_ticks > config.heartbeat_tick:
            self._fail("heartbeat", f"has sent none since tick {self._heartbeat_tick}")

    def end(self, *, is_by_tick: bool) -> None:
        if is_by_tick and self._has_heard_quorum(self._raft.config.election_tick - 1):
            self._fail("check quorum", f"steps down at tick {self._ticks}: {dict(self._peers)}")
