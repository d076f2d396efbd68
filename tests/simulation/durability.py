"""Checks that a member promises nothing that its WAL has not fsynced, and that the WAL replays.

A crash exposes such a promise only within a few milliseconds, and only with further bad luck.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kvorum.proto.raftpb import Entry, HardState, Message, MessageType
from kvorum.wal.reader import read_wal
from tests.simulation.machine import Machine

LEADER_MESSAGES = (MessageType.APP, MessageType.HEARTBEAT, MessageType.TIMEOUT_NOW)
READ_BACKS = 3
"""How many Raft snapshots have the WAL read back, after a start or a truncation of the log."""


class Durability:
    """Watches the WAL writes and the messages of one process of a member."""

    def __init__(self, machine: Machine) -> None:
        node = machine.server.node
        self._machine, writer = machine, machine.server._disk
        self._state = self._written = HardState(node.raw.raft.term, node.raw.raft.vote, 0)
        self._index = self._written_index = node._storage.last_index()
        self._save, writer._save = writer._save, self._observed_save
        self._save_snapshot = writer._wal.save_snapshot
        writer._wal.save_snapshot = self._observed_snapshot
        machine.on_send = self._check
        storage = node._storage
        self._terms = {n: storage.term(n) for n in range(storage.first_index(), self._index + 1)}
        """The log as it was written."""
        self._read_backs_left = READ_BACKS

    def _observed_save(
        self, state: HardState | None, entries: Sequence[Entry], *, must_sync: bool
    ) -> None:
        self._save(state, entries, must_sync=must_sync)
        self._written = state or self._written
        self._written_index = max(self._written_index, entries[-1].index if entries else 0)
        if entries and entries[0].index in self._terms:
            self._terms = {n: term for n, term in self._terms.items() if n < entries[0].index}
            self._read_backs_left = READ_BACKS
        self._terms.update((entry.index, entry.term) for entry in entries)
        if must_sync:
            self._state, self._index = self._written, self._written_index

    def _observed_snapshot(self, snapshot: Any) -> None:
        self._save_snapshot(snapshot)
        self._written_index = max(self._written_index, snapshot.index)
        self._state, self._index = self._written, self._written_index
        if self._terms.get(snapshot.index) != snapshot.term:
            self._terms = {}  # a leader's snapshot replaces the log
        elif self._read_backs_left:
            self._read_backs_left -= 1
            self._read_back(snapshot)

    def _read_back(self, snapshot: Any) -> None:
        """Check what a restart from this snapshot would read."""
        contents = read_wal(self._machine.server.options.wal_path, snapshot)
        found = {entry.index: entry.term for entry in contents.entries}
        written = {n: term for n, term in self._terms.items() if n > snapshot.index}
        self._machine.kernel.check(
            found == written,
            "WAL replay",
            lambda: f"{self._machine} wrote the indexes and terms {written}, and reads {found}",
        )

    def _check(self, message: Message) -> None:
        state, kind = self._state, message.type
        if kind in LEADER_MESSAGES:
            is_durable = state.term >= message.term
        elif kind == MessageType.VOTE_RESP and not message.reject:
            is_durable = state.term > message.term or (state.term, state.vote) == (
                message.term,
                message.to,
            )
        elif kind == MessageType.APP_RESP and not message.reject:
            is_durable = self._index >= message.index
        else:
            return
        self._machine.kernel.check(
            is_durable,
            "promise before fsync",
            lambda: f"{self._machine} has {state} and index {self._index}, and sends {message}",
        )
