"""A client that calls one member over the simulated network, and checks the answers."""

import asyncio
import contextlib
from dataclasses import dataclass
from random import Random
from typing import Any

from kvorum.client.calls.connection import Connection
from kvorum.errors import WireError
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.raft_auth_pb2 import InternalAuthenticateRequest
from tests.simulation.checks import backups
from tests.simulation.clients.calls import Connections, Stream, Unanswered, method_named
from tests.simulation.world.machine import Machine
lazy from tests.simulation.cluster import Simulation

TIMEOUT_S = 10.0
LOGIN_ERRORS = ("invalid auth token", "user name is empty", "revision of auth store is old")
LARGE_RESPONSES = ("KV/Range", "KV/Txn", "KV/RangeStream")
NARROW_WINDOWS = (300, 4_000)
"""HTTP/2 windows of a slow client: a response of ordinary size then waits in the member."""
STALL_S = 1.7
"""Longer than a member with shrunken limits waits for a client that does not read."""
SNAPSHOT_WINDOW = 32 * 1024


@dataclass
class Call:
    """One RPC, and what was true when it was sent."""

    machine: Machine
    method: str
    request: Any
    user: bytes
    token: bytes | None
    sent_s: float
    committed_index: int
    """The last entry that any member had applied."""
    applied_index: int = 0
    """The last entry that this member had applied."""
    seen_term: int = 0
    """The term in that member's headers."""
    was_leader: bool = False
    """That member was the leader. If it still is in that term, it did not forward the request."""


class Client:
    def __init__(self, sim: Simulation, name: str, user: bytes = b"root") -> None:
        self.sim = sim
        self.name = name
        self.user = user
        self.password = b"secret"
        self.token: bytes | None = None
        self.timeout_s = TIMEOUT_S
        self.is_slow = False
        """It is slow to read every large response. Other clients are, now and then."""
        self.rng: Random = sim.kernel.rng(name)
        self._connections = Connections(sim)

    async def call(self, method: str, request: Any, machine: Machine | None = None) -> Any:
        """Call `method`, such as `KV/Put`. Raises WireError or Unanswered. Logs in if asked to.

        A server-streaming RPC returns its messages.
        """
        sim = self.sim
        machine = machine or self.rng.choice(sim.members() or sim.machines)
        user = self.user if self.token else b""
        call = Call(machine, method, request, user, self.token, sim.kernel.now, sim.oracle.index)
        visit = sim.responses.begin(call)
        for callback in sim.on_call:
            callback(call)
        sim.kernel.note(self.name, "->", machine, method, request)
        try:
            response = await self._send(call)
        except (WireError, Unanswered) as error:
            sim.kernel.note(self.name, "<-", machine, method, "failed:", str(error))
            if isinstance(error, WireError):
                sim.responses.check_error(visit, error)
            if str(error).endswith(LOGIN_ERRORS) and method != "Auth/Authenticate":
                await self.log_in(machine)
            raise
        if method == "Maintenance/Snapshot":
            backups.check(sim, call, response)
            response = rpc.SnapshotResponse()
        sim.kernel.note(self.name, "<-", machine, method, response)
        sim.responses.check(visit, response)
        sim.oracle.leases.on_response(call, response)
        return response

    async def attempt(self, method: str, request: Any, machine: Machine | None = None) -> Any:
        """Like `call`, but return None if it fails."""
        with contextlib.suppress(WireError, Unanswered):
            return await self.call(method, request, machine)

    async def log_in(self, machine: Machine) -> None:
        login = InternalAuthenticateRequest(name=self.user, password=self.password)
        self.token = None
        if response := await self.attempt("Auth/Authenticate", login, machine):
            self.token = response.token.encode()

    async def open(self, method: str, machine: Machine) -> Stream:
        """Start a streaming RPC, whose messages the caller checks. Raises Unanswered."""
        is_slow = self.sim.is_eventful and self.rng.random() < 0.5
        connection = await self._connect(machine, is_slow * self.rng.choice(NARROW_WINDOWS))
        self.sim.responses.access.hold(self.token, machine)
        return Stream(connection, method_named(method), None, _metadata(self.token), None)

    async def _connect(self, machine: Machine, window_bytes: int) -> Connection:
        """Dial only a member that serves: waiting for one that starts would waste the run."""
        if machine.is_serving:
            try:
                async with asyncio.timeout(self.timeout_s):
                    connection = await self._connections.to(machine, window_bytes)
            except TimeoutError:
                raise Unanswered("connection timed out") from None
            if machine.is_serving:
                return connection
        await asyncio.sleep(self.sim.network.latency_s)
        raise Unanswered("connection refused")

    def _draw_pace(self, method: str) -> tuple[int, float]:
        """Return the window of a call, and the pause before each read."""
        rng = self.rng
        if self.sim.is_eventful and method == "Maintenance/Snapshot":
            return SNAPSHOT_WINDOW, rng.choice((0, 0.3, 3))
        if self.sim.is_eventful and method in LARGE_RESPONSES:
            if self.is_slow:
                return NARROW_WINDOWS[0], STALL_S
            if rng.random() < 0.25:
                return rng.choice(NARROW_WINDOWS), rng.choice((0.02, 0.02, 0.2, 0.2, STALL_S))
        return 0, 0

    async def _send(self, call: Call) -> Any:
        method, (window_bytes, pause_s) = method_named(call.method), self._draw_pace(call.method)
        connection = await self._connect(call.machine, window_bytes)
        server = call.machine.server
        call.applied_index = server.state.applied.index
        call.was_leader = server.node.is_leader()
        call.seen_term = rpc.PutResponse.FromString(server.api.header()).header.raft_term
        left_s = max(call.sent_s + self.timeout_s - self.sim.kernel.now, 0.001)
        stream, messages = (
            Stream(connection, method, call.request, _metadata(call.token), left_s),
            [],
        )
        try:
            while True:
                if pause_s and self.sim.is_eventful:
                    await asyncio.sleep(pause_s)
                if (message := await stream.receive()) is None:
                    break
                messages.append(message)
        finally:
            stream.close()
        if method.returns_stream and not method.takes_stream:
            return messages
        (response,) = messages
        return response


def _metadata(token: bytes | None) -> tuple[tuple[str, str], ...]:
    return (("token", token.decode()),) if token else ()
