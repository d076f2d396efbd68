"""Checks that a member promises nothing that its WAL has not fsynced.

A crash exposes such a promise only within a few milliseconds, and only with further bad luck.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kvorum.proto.raftpb import Entry, HardState, Message, MessageType
from tests.simulation.machine import Machine

LEADER_MESSAGES = (MessageType.APP, MessageType.HEARTBEAT, MessageType.TIMEOUT_NOW)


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

    def _observed_save(
        self, state: HardState | None, entries: Sequence[Entry], *, must_sync: bool
    ) -> None:
        self._save(state, entries, must_sync=must_sync)
        self._written = state or self._written
        self._written_index = max([self._written_index, *(entry.index for entry in entries)])
        if must_sync:
            self._state, self._index = self._written, self._written_index

    def _observed_snapshot(self, snapshot: Any) -> None:
        self._save_snapshot(snapshot)
        self._written_index = max(self._written_index, snapshot.index)
        self._state, self._index = self._written, self._written_index

    def _is_overwritten(self, ack: Message) -> bool:
        """Return whether a later leader replaced the acknowledged entry before it was written.

        That is safe once its term is durable: the WAL ends as if the entry had been written first.
        """
        log = self._machine.server.node.raw.raft.log
        is_gone = log.last_index < ack.index or log.term(ack.index) > ack.term
        return is_gone and self._state.term > ack.term

    def check(self, message: Message) -> None:
        state, kind = self._state, message.type
        if kind in LEADER_MESSAGES:
            is_durable = state.term >= message.term
        elif kind == MessageType.VOTE_RESP and not message.reject:
            is_durable = state.term > message.term or (state.term, state.vote) == (
                message.term,
                message.to,
            )
        elif kind == MessageType.APP_RESP and not message.reject:
            is_durable = self._index >= message.index or self._is_overwritten(message)
        else:
            return
        self._machine.kernel.check(
            is_durable,
            "promise before fsync",
            lambda: f"{self._machine} has {state} and index {self._index}, and sends {message}",
        )
