"""Decides whether a damaged peer gets a copy of this member's database; see `embed.repair`."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from kvorum.cluster.ids import hex_id
from kvorum.proto.raftpb import ConfState, Message, MessageType, Snapshot, SnapshotMetadata
from kvorum.proto.rpc_pb2 import CORRUPT
from kvorum.server.api.raft import OutgoingSnapshot, RaftApi
from kvorum.server.apply.state import State
from kvorum.server.interfaces.peers import CopyRefusedError, CopyRequest, RepairState
from kvorum.server.maintenance.damage import Damage
from kvorum.server.replication.node import Node


class CopyApi:
    """Implements `CopyHandler`.

    Args:
        is_staying: returns whether the member has started, and is not about to stop.
    """

    def __init__(
        self,
        state: State,
        node: Node,
        damage: Damage,
        raft: RaftApi,
        is_staying: Callable[[], bool],
    ) -> None:
        self._state = state
        self._node = node
        self._damage = damage
        self._raft = raft
        self._is_staying = is_staying

    def repair_state(self) -> RepairState:
        is_working = not (self._node.is_stopped() or self._node.is_stalled)
        return RepairState(self._damage.is_known, is_working and self._is_staying())

    def urls_for(self, request: CopyRequest) -> tuple[str, ...]:
        state = self._state
        member = state.cluster.member(request.member_id)
        if member is None or member.id == state.member_id:
            raise CopyRefusedError(f"it has no peer {hex_id(request.member_id)}")
        self._check_sound()
        if state.applied.index < request.index_min:
            raise CopyRefusedError(
                f"it has applied index {state.applied.index}, and {request.index_min} is needed"
            )
        if (size_bytes := state.backend.size_in_use()) > request.room_bytes:
            raise CopyRefusedError(
                f"no room: its copy has {size_bytes} bytes, and {request.room_bytes} can be spared"
            )
        return member.peer_urls

    def _check_sound(self) -> None:
        if self._node.is_stopped() or self._node.is_stalled:
            raise CopyRefusedError("it has stopped, or its disk is stalled")
        if self._damage.is_known:
            raise CopyRefusedError("its database is damaged too")
        # The ID 0 means that the members differ, and no majority tells who is right.
        if {(self._state.member_id, CORRUPT), (0, CORRUPT)} & {*self._state.alarms.active()}:
            raise CopyRefusedError("it has a CORRUPT alarm")

    @asynccontextmanager
    async def open_copy(self, member_id: int) -> AsyncIterator[OutgoingSnapshot]:
        message = Message(
            type=MessageType.SNAP,
            to=member_id,
            from_=self._state.member_id,
            snapshot=Snapshot(None, SnapshotMetadata(ConfState(), 0, 0)),  # `_raft` fills it in
        )
        async with self._raft.snapshot_bytes(message) as database:
            self._check_sound()
            # Only now: the copy may have entries of a term that began while it was opened.
            database.message.term = self._node.raw.term
            yield database
