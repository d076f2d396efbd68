"""What all members of a Raft cluster have done, and the invariants that span them.

The log of each term's leader is kept. By log matching, any member's log is a prefix of one of them,
so its last index and term name all of it. `raft_observer` checks that this stays true.

Source: Raft paper, figure 3; Raft thesis 6.4 (reads).
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple, NoReturn

from kvorum.proto.raftpb import Entry, EntryType, Message, MessageType
from kvorum.raft import MemoryStorage
from kvorum.raft.membership import Configuration
from tests.simulation.world.kernel import Violation

Position = tuple[int, int]
"""An entry's index and term. It also stands for the log that ends there."""
BOOTSTRAP_TERM = 1
_FROM_LEADER = (MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP, MessageType.TIMEOUT_NOW)


class Stored(NamedTuple):
    """What a member would start with."""

    term: int = 0
    vote: int = 0
    last: Position = (0, 0)

    @classmethod
    def of(cls, storage: MemoryStorage) -> Stored:
        state, index = storage.initial_state()[0], storage.last_index()
        return cls(state.term, state.vote, (index, storage.term(index)))


@dataclass(frozen=True)
class Promises:
    """The most that a member has told others. It acknowledged `log` in `log_term`."""

    term: int = 0
    vote: int = 0
    log: Position = (0, 0)
    log_term: int = 0


class Read(NamedTuple):
    """A ReadIndex request: who made it in which term, its number, and the commit index then."""

    member: int
    term: int
    number: int
    committed: int


def is_quorum(config: Configuration, members: Collection[int]) -> bool:
    """Count without the core's help. A joint configuration needs both majorities."""
    halves = (config.voters, config.outgoing) if config.outgoing else (config.voters,)
    return all(2 * len(half.intersection(members)) > len(half) for half in halves)


def is_change(entry: Entry) -> bool:
    return entry.type != EntryType.NORMAL


def _raise(violation: Violation) -> NoReturn:
    raise violation


class RaftHistory:
    """Attributes:
    logs: by term, the entries of its leader by index.
    committed: the end of the log that leaders have committed.
    disks: by member, returns what is durable on its disk.
    """

    def __init__(self, fail: Callable[[Violation], object] = _raise) -> None:
        self.logs: dict[int, list[Entry]] = {0: [Entry()], BOOTSTRAP_TERM: [Entry()]}
        self.committed: Position = (0, 0)
        self.disks: dict[int, Callable[[], Stored]] = {}
        self.promises: dict[int, Promises] = {}
        self.reads: dict[bytes, Read] = {}
        self.reads_count = 0
        self._fail = fail
        self._leaders: dict[int, int] = {}
        self._commits: dict[int, Position] = {}
        """The last commit of each term."""
        self._votes: dict[tuple[int, int], int] = {}

    def fail(self, check: str, detail: str) -> None:
        self._fail(Violation(check, detail))

    # Logs.

    def at(self, log: Position, index: int) -> Position:
        return index, self.logs[log[1]][index].term

    def has(self, log: Position, entry: Position) -> bool:
        return entry[0] <= log[0] and self.logs[log[1]][entry[0]].term == entry[1]

    def is_known(self, entry: Position) -> bool:
        """Return whether a leader has written this entry."""
        index, term = entry
        log = self.logs.get(term, ())
        return index < len(log) and log[index].term == term

    def check_entries(self, who: str, log: Position, entries: Iterable[Entry]) -> None:
        """Log matching: these are entries of `log`, byte for byte."""
        known = self.logs[log[1]]
        for entry in entries:
            other = known[entry.index] if entry.index <= log[0] else None
            if entry is not other and (other is None or _content(entry) != _content(other)):
                self.fail("log matching", f"{who} {entry}, where the log {log} has {other}")

    def bootstrap(self, entry: Entry) -> None:
        """Record an entry that each founder begins with. It counts as committed."""
        if entry.index == len(self.logs[BOOTSTRAP_TERM]):
            self.logs[BOOTSTRAP_TERM].append(entry)
            self.committed = self._commits[0] = entry.index, BOOTSTRAP_TERM

    def check_storage(self, who: str, storage: MemoryStorage) -> None:
        """Check the log that a member has recovered."""
        first, last = storage.first_index(), Stored.of(storage).last
        base = first - 1, storage.term(first - 1)
        if not (self.is_known(last) and self.has(last, base) and self.has(self.committed, base)):
            self.fail("WAL replay", f"{who} starts with a log from {base} to {last}")
        self.check_entries(f"{who} starts with", last, storage.entries(first, last[0] + 1, 1 << 60))
        self.check_commit(who, last, storage.initial_state()[0].commit)

    def check_commit(self, who: str, log: Position, index: int) -> None:
        if index > log[0] or not self.has(self.committed, self.at(log, index)):
            detail = f"{who} commits {index} of the log {log}, and leaders {self.committed}"
            self.fail("false commit", detail)

    # Leaders.

    def elected(self, member: int, term: int, log: Position) -> None:
        if term in self._leaders:
            self.fail("two leaders", f"{self._leaders[term]:x} and {member:x} win term {term}")
        for earlier, commit in self._commits.items():
            if earlier < term and not self.has(log, commit):
                detail = f"{member:x} wins term {term} with the log {log}, which lacks {commit}"
                self.fail("leader completeness", detail)
        self._leaders[term] = member
        self.logs[term] = self.logs[log[1]][: log[0] + 1]

    def commit(self, leader: int, entry: Position, config: Configuration) -> None:
        holders = [one for one, disk in self.disks.items() if self.has(disk().last, entry)]
        if not is_quorum(config, holders):
            shown = [f"{one:x}" for one in holders]
            detail = f"{leader:x} commits {entry}, which is durable on {shown} of {config}"
            self.fail("commit without a quorum", detail)
        shorter, longer = sorted((entry, self.committed))
        if not self.has(longer, shorter):
            self.fail("false commit", f"{leader:x} commits {entry} after {self.committed}")
        self.committed, self._commits[entry[1]] = longer, entry

    # Promises.

    def vote(self, member: int, term: int, candidate: int) -> None:
        """Record a vote that has left the member's memory, where a crash could undo it."""
        if self._votes.setdefault((member, term), candidate) != candidate:
            self.fail("two votes", f"{member:x} votes again in term {term}, for {candidate:x}")

    def check_sent(self, member: int, message: Message) -> None:
        """Check a message as it leaves a member, or as the member counts its own."""
        kind, term, before = message.type, message.term, self.promises[member]
        if kind in _FROM_LEADER:
            if before.term >= term:
                return
            promises = replace(before, term=term, vote=member)
        elif kind == MessageType.VOTE_RESP and not message.reject:
            self.vote(member, term, message.to)
            promises = replace(before, term=term, vote=message.to)
        elif kind == MessageType.APP_RESP and not message.reject and message.index:
            # A member may acknowledge its commit index, which a deposed leader's log can lack.
            is_leaders = message.index < len(self.logs[term])
            log = self.at((message.index, term) if is_leaders else self.committed, message.index)
            promises = Promises(term, before.vote if before.term == term else 0, log, term)
        else:
            return
        self.check_kept(f"{member:x} sends {message!r}, and", promises, self.disks[member](), True)
        newest = max(before, promises, key=lambda one: (one.term, one.vote))
        longest = max(before, promises, key=lambda one: (one.log_term, one.log))
        self.promises[member] = Promises(newest.term, newest.vote, longest.log, longest.log_term)

    def check_kept(
        self, who: str, promises: Promises, stored: Stored, is_new: bool = False
    ) -> None:
        """Require that a member can start with all that it has promised."""
        has_vote = stored.term > promises.term or (
            stored.term == promises.term and promises.vote in {0, stored.vote}
        )
        if not has_vote or not (
            self.has(stored.last, promises.log) or self.has(stored.last, self._kept(promises))
        ):
            check = "promise before fsync" if is_new else "broken promise"
            self.fail(check, f"{who} has {stored} on disk, after {promises}")

    def _kept(self, promises: Promises) -> Position:
        """Return the part of an acknowledged log that no later leader may have replaced."""
        entry = promises.log
        for term, log in self.logs.items():
            while term > promises.log_term and not self.has((len(log) - 1, term), entry):
                entry = self.at(entry, entry[0] - 1)
        return entry

    # Reads.

    def read_asked(self, member: int, term: int, context: bytes) -> None:
        self.reads_count += 1
        self.reads[context] = Read(member, term, self.reads_count, self.committed[0])

    def check_read(self, read: Read, index: int) -> None:
        """Linearizability: a read sees all that was committed before it began, and only that."""
        if not read.committed <= index <= self.committed[0]:
            self.fail("read index", f"{read} gets {index}; the commit is at {self.committed}")


def _content(entry: Entry) -> tuple[int, int, bytes]:
    return entry.term, entry.type, entry.data or b""
