"""A member for the simulation: the core, a disk that loses what was not synced, a state machine."""

from random import Random

from kvorum.proto.raftpb import (
    ConfChange,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Snapshot,
    SnapshotMetadata,
)
from kvorum.raft import (
    APPEND_THREAD,
    APPLY_THREAD,
    ConfChangeError,
    Config,
    StateRole,
)
from tests.simulation.checks.raft_checks import RaftHistory
from tests.simulation.checks.raft_observer import ObservedNode
from tests.simulation.core.raft_disk import Disk, KilledError, Write


class Member:
    """One member, up or down."""

    def __init__(
        self, config: Config, start: Snapshot | None, rng: Random, history: RaftHistory
    ) -> None:
        self._template = config
        self._rng = rng
        self._history = history
        self.id = config.id
        self.disk = Disk(start, rng)
        self.disk_speed = 1.0
        """The chance that its append thread takes a turn."""
        self.up = self._has_crashed = False
        self.conf_state = ConfState()
        self.applied = 0
        self.node: ObservedNode
        self.append_work: list[Message] = []
        self.apply_work: list[Message] = []
        self.outbox: list[Message] = []
        self.start()

    def start(self) -> None:
        """Start from the disk's contents. The state machine starts from the newest snapshot."""
        storage = self.disk.visible
        metadata = storage.stored_snapshot.metadata
        self.applied, self.conf_state = metadata.index, metadata.conf_state
        config = {name: getattr(self._template, name) for name in Config.__slots__}
        config |= {"storage": storage, "applied": metadata.index, "is_restart": self._has_crashed}
        self.node = ObservedNode(Config(**config), self._history, lambda: self.disk.durable)
        self.up = True

    def crash(self) -> None:
        self.disk.crash()
        self.append_work, self.apply_work, self.outbox = [], [], []
        self.up, self._has_crashed = False, True

    # -- work ----------------------------------------------------------------------------

    def work(self) -> None:
        """Run one pending job, or crash partway through it."""
        try:
            if self._template.async_storage_writes:
                self._work_async()
            else:
                self._work_classic()
        except KilledError:
            self.crash()

    def settle(self) -> None:
        """Run all pending jobs."""
        while self.node.has_ready() or self.append_work or self.apply_work:
            self.work()

    def _work_classic(self) -> None:
        if not self.node.has_ready():
            return
        ready = self.node.ready()
        early = [message for message in ready.messages if message.type in _LEADERS_OWN]
        self._send(early)
        self._write(Write(ready.hard_state, ready.entries, ready.snapshot), ready.must_sync)
        self._send([message for message in ready.messages if message.type not in _LEADERS_OWN])
        self._apply(ready.committed_entries)
        self.node.advance(ready)

    def _work_async(self) -> None:
        turns = []
        if self.node.has_ready():
            turns.append(self._take_ready)
        if self.append_work and (self.disk_speed == 1 or self._rng.random() < self.disk_speed):
            turns.append(self._append_thread)
        if self.apply_work:
            turns.append(self._apply_thread)
        if turns:
            self._rng.choice(turns)()

    def _take_ready(self) -> None:
        ready = self.node.ready()
        for message in ready.messages:
            if message.to == APPEND_THREAD:
                self.append_work.append(message)
            elif message.to == APPLY_THREAD:
                self.apply_work.append(message)
            else:
                self._send([message])

    def _append_thread(self) -> None:
        work = self.append_work.pop(0)
        state = HardState(work.term, work.vote, work.commit) if work.term else None
        # Only the commit index moved: it may stay in a buffer.
        known = self.disk.visible.initial_state()[0]
        sync = bool(work.entries or work.snapshot) or (
            state is not None and (state.term, state.vote) != (known.term, known.vote)
        )
        self._write(Write(state, work.entries, work.snapshot), sync)
        self._answer(work)

    def _apply_thread(self) -> None:
        work = self.apply_work.pop(0)
        self._apply(work.entries)
        self._answer(work)

    def _answer(self, work: Message) -> None:
        for response in work.responses:
            if response.to == self.id:
                self.node.step(response)
            else:
                self._send([response])

    def _send(self, messages: list[Message]) -> None:
        for message in messages:
            self._history.check_sent(self.id, message)
        self.outbox += messages

    def _write(self, write: Write, sync: bool) -> None:
        self.disk.write(write, sync=sync)
        if write.snapshot is not None:
            metadata = write.snapshot.metadata
            self.applied, self.conf_state = metadata.index, metadata.conf_state

    def _apply(self, entries: list[Entry]) -> None:
        for entry in entries:
            if entry.index <= self.applied:
                continue  # a snapshot came in between
            assert entry.index == self.applied + 1, (self.id, entry, self.applied)
            self.applied = entry.index
            if entry.type != EntryType.NORMAL:
                self._apply_change(entry)
            self.disk.visible.applied = SnapshotMetadata(self.conf_state, entry.index, entry.term)

    def _apply_change(self, entry: Entry) -> None:
        kind = ConfChange if entry.type == EntryType.CONF_CHANGE else ConfChangeV2
        try:
            self.conf_state = self.node.apply_conf_change(kind.decode(entry.data or b""))
        except ConfChangeError:
            return  # cannot be made, on any member

    def snapshot(self) -> None:
        """Snapshot the state machine and drop most of the log behind it."""
        storage = self.disk.visible
        if self.applied > storage.stored_snapshot.metadata.index and self.applied <= (
            storage.last_index()
        ):
            try:
                self.disk.compact(self.applied, self.conf_state, keep=self._rng.randrange(0, 5))
            except KilledError:
                self.crash()

    @property
    def leads(self) -> bool:
        return self.up and self.node.role is StateRole.LEADER


_LEADERS_OWN = {MessageType.APP, MessageType.SNAP, MessageType.HEARTBEAT}
