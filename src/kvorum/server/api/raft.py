"""What other members may ask of raft: `RaftPort`. They send messages, and get the whole database.

Source: docs/facts/peer.md, "Who is let in" and "Sending a snapshot".
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from kvorum.cluster.ids import hex_id
from kvorum.datadir.stored_state import decode_conf_state
from kvorum.datadir.v2data import check_no_marker
from kvorum.logs.logger import Logger
from kvorum.proto.raftpb import Message, MessageType, Snapshot, SnapshotMetadata
from kvorum.raft import APPEND_THREAD, APPLY_THREAD, MalformedMessageError
from kvorum.server.apply.state import State
from kvorum.server.interfaces.peers import RemovedSenderError, WrongTargetError
from kvorum.server.replication.node import Node
from kvorum.server.snapshots.receiver import SnapshotInstaller
from kvorum.server.snapshots.sender import SnapshotSource, SnapshotSources

_V2_ADVICE: Final = (
    "This snapshot would erase it: move the leadership to a stock member (`etcdctl move-leader`)"
)
TERM_STEP_MAX: Final = 2**32
"""How far another member can be ahead: it takes 13 years of elections, one every 100 ms. A member
that was told the last term of 64 bits could write no other into its log."""


class OutgoingSnapshot:
    """A database on its way; see `SnapshotBytes`."""

    def __init__(self, source: SnapshotSource, message: Message) -> None:
        self._source = source
        self.message = message
        self.size_bytes = source.size_bytes

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while piece := await self._source.read():
            yield piece


class RaftApi:
    """Lets other members reach this member's part in the consensus.

    Args:
        sources: give the database to members that are far behind.
        installer: takes the database that a leader sends.
        removed: called when another member says that this one was removed.
    """

    def __init__(
        self,
        state: State,
        node: Node,
        sources: SnapshotSources,
        installer: SnapshotInstaller,
        *,
        removed: Callable[[], None],
        log: Logger,
    ) -> None:
        self._member_id = state.member_id
        self._own_ids = {state.member_id, APPEND_THREAD, APPLY_THREAD}
        """What they say counts: it is stored, it is applied."""
        self._cluster = state.cluster
        self._v2 = state.v2
        self._node = node
        self._sources = sources
        self._installer = installer
        self._removed = removed
        self._log = log
        self._receiving = asyncio.Lock()

    # What comes.

    def process(self, message: Message) -> None:
        self._check(message)
        if message.type == MessageType.SNAP:
            raise MalformedMessageError("a snapshot has come without its database")
        self._node.step(message)

    def _check(self, message: Message) -> None:
        if self._cluster.is_removed(message.from_):
            self._log.warn(
                "rejected Raft message from removed member",
                removed_member_id=hex_id(message.from_),
            )
            raise RemovedSenderError
        if message.from_ in self._own_ids:
            raise MalformedMessageError("somebody else has sent what only this member says")
        if message.to != self._member_id:
            raise WrongTargetError
        if message.term > self._node.raw.term + TERM_STEP_MAX:
            raise MalformedMessageError(f"elections do not get to term {message.term}")

    def is_removed(self, member_id: int) -> bool:
        return self._cluster.is_removed(member_id)

    def is_member(self, member_id: int) -> bool:
        return self._cluster.member(member_id) is not None

    def report_unreachable(self, member_id: int) -> None:
        self._node.report_unreachable(member_id)

    def report_disconnected(self, member_id: int) -> None:
        self._node.report_disconnected(member_id)

    def report_snapshot(self, member_id: int, *, ok: bool) -> None:
        self._node.report_snapshot(member_id, ok=ok)

    def removed_from_cluster(self) -> None:
        self._removed()

    # Snapshots.

    def snapshot_folder(self) -> str:
        return str(self._installer.folder)

    async def receive_snapshot(self, message: Message, path: str) -> None:
        self._check(message)
        assert message.snapshot is not None
        index = message.snapshot.metadata.index
        # One after the other: two leaders may send the same one.
        async with self._receiving:
            if index > self._node.raw.committed:
                await self._installer.take(Path(path), index)
                self._v2.note_snapshot(message.snapshot.data)
            self._node.step(message)
            self._installer.forget_unused(self._node.snapshots_under_way())

    @asynccontextmanager
    async def snapshot_bytes(self, message: Message) -> AsyncIterator[OutgoingSnapshot]:
        """The newest database, and the message brought up to it.

        Raft asked for the snapshot that it knows of, whose database is gone: a newer one serves as
        well, as long as the message says which one it is.
        """
        check_no_marker(self._installer.folder, _V2_ADVICE)
        async with self._sources.for_member() as source:
            check_no_marker(self._installer.folder, _V2_ADVICE)  # it may have come meanwhile
            yield OutgoingSnapshot(source, _at(source, message))


def _at(source: SnapshotSource, message: Message) -> Message:
    """`message`, with the snapshot that `source` gives."""
    metadata = SnapshotMetadata(
        decode_conf_state(source.conf_state), source.consistent_index, source.term
    )
    return Message(
        type=message.type,
        to=message.to,
        from_=message.from_,
        term=message.term,
        snapshot=Snapshot(source.membership, metadata),
    )
