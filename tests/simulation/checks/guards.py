"""Checks two refusals of the listeners: of another cluster's peers, and of a large response."""

import contextlib
from dataclasses import replace
from typing import Any

from kvorum.http2.errors import ErrorCode
from kvorum.peer.http import PeerHttpError
from kvorum.peer.options import request_headers
from kvorum.peer.pipeline import RAFT_PATH, connection_to
from kvorum.proto.raftpb import Message, MessageType
from kvorum.rpc.grpc import large_responses
from tests.simulation.situations import situation
lazy from tests.simulation.world.kernel import Kernel
lazy from tests.simulation.world.machine import Machine
lazy from tests.simulation.world.seams import Patches

DROPPED_RESPONSE = situation("a large response is given up halfway")


async def call_as_stranger(machine: Machine) -> None:
    """Act as a member of another cluster that has the same member IDs, as after a restore.

    Then act as a peer that takes this member for the one that had its URL before.
    """
    if machine.server is None or not (peers := machine.server.transport.peers()):
        return
    own, sender = machine.server.transport.options, peers[0].id
    options = replace(own, member_id=sender, cluster_id=own.cluster_id ^ 1)
    headers = [*request_headers(options), ("X-Raft-To", f"{own.member_id:x}")]
    heartbeat = Message(MessageType.HEARTBEAT, own.member_id, sender, term=1_000).encode()
    with (
        contextlib.closing(connection_to(machine.url, options)) as connection,
        contextlib.suppress(PeerHttpError),
    ):
        posted = await connection.request("POST", RAFT_PATH, headers, heartbeat)
        opened = await connection.open(f"/raft/stream/message/{sender:x}", headers)
        statuses = {posted.status, opened.status}
        is_refused = statuses <= {412, 503}  # the latter while it starts
        machine.kernel.check(is_refused, "transport", lambda: f"another cluster gets {statuses}")
    options = replace(own, member_id=sender)
    headers = [*request_headers(options), ("X-Raft-To", f"{own.member_id ^ 1:x}")]
    with (
        contextlib.closing(connection_to(machine.url, options)) as connection,
        contextlib.suppress(PeerHttpError),
    ):
        opened = await connection.open(f"/raft/stream/message/{sender:x}", headers)
        is_refused = opened.status != 200
        machine.kernel.check(is_refused, "transport", lambda: "another member's stream is opened")


def install(patches: Patches, kernel: Kernel) -> None:
    class Sender(large_responses._Sender):
        """A client cannot tell why its stream was reset. Only a snapshot may take its rows."""

        def __init__(self, *arguments: Any) -> None:
            self._machine = kernel.thread.process.host
            self._reloads = self._machine.server.state.store.reloads
            super().__init__(*arguments)

        def _reset(self, code: ErrorCode, reason: str) -> None:
            machine, server = self._machine, self._machine.server
            kernel.reach(DROPPED_RESPONSE, machine)
            is_explained = (
                code != ErrorCode.REFUSED_STREAM
                or server.state.store.reloads != self._reloads
                or server.failed.done()
            )
            kernel.check(is_explained, "lost rows", lambda: f"{machine}: {reason}")
            super()._reset(code, reason)

    patches.set(large_responses, "_Sender", Sender)
