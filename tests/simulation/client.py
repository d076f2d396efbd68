"""A client. It calls a member's RPC methods through the authorization gate, and checks the answers.

No fault separates a client from a running member, so it also talks to those that are cut off.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any

from kvorum.errors import CorruptionError, WireError
from kvorum.mvcc.store import Store
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.fast_path import FAST_PARSERS
from kvorum.proto.raft_auth_pb2 import InternalAuthenticateRequest
from kvorum.rpc.grpc.learners import LearnerGuard
from kvorum.rpc.services import auth, cluster, kv, maintenance
from kvorum.server.api.member import MemberApi
from kvorum.server.scheduling.long_reads import LongRead
from kvorum.server.scheduling.long_response import abandon
from tests.simulation import backups, responses
from tests.simulation.machine import Machine

if TYPE_CHECKING:
    from tests.simulation.cluster import Simulation

TIMEOUT_S = 10.0
SERVICES = {
    "KV": kv.methods,
    "Auth": auth.methods,
    "Cluster": cluster.methods,
    "Maintenance": maintenance.methods,
}
LOGIN_ERRORS = ("invalid auth token", "user name is empty")


class Unanswered(Exception):
    """The connection was refused or closed, or the client has given up."""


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
    """The last entry that this member had applied when the request arrived."""
    seen_term: int = 0
    """The term in that member's headers then."""
    was_leader: bool = False
    """That member was the leader then, so it did not forward the request."""


class Client:
    def __init__(self, sim: Simulation, name: str, user: bytes = b"root") -> None:
        self.sim = sim
        self.name = name
        self.user = user
        self.token: bytes | None = None
        self.timeout_s = TIMEOUT_S
        self.rng: Random = sim.kernel.rng(name)

    async def call(self, method: str, request: Any, machine: Machine | None = None) -> Any:
        """Call `method`, such as `KV/Put`. Raises WireError or Unanswered. Logs in if asked to."""
        sim = self.sim
        machine = machine or self.rng.choice(sim.members() or sim.machines)
        user = self.user if self.token else b""
        call = Call(machine, method, request, user, self.token, sim.kernel.now, sim.oracle.index)
        sim.kernel.note(self.name, "->", machine, method, request)
        try:
            response = await self._send(call)
        except (WireError, Unanswered) as error:
            sim.kernel.note(self.name, "<-", machine, method, "failed:", str(error))
            if isinstance(error, WireError):
                responses.check_error(sim, call, error)
            if str(error).endswith(LOGIN_ERRORS) and method != "Auth/Authenticate":
                await self.log_in(machine)
            raise
        sim.kernel.note(self.name, "<-", machine, method, response)
        responses.check_response(sim, call, response)
        sim.oracle.leases.on_response(call, response)
        return response

    async def attempt(self, method: str, request: Any, machine: Machine | None = None) -> Any:
        """Like `call`, but return None if it fails."""
        with contextlib.suppress(WireError, Unanswered):
            return await self.call(method, request, machine)

    async def log_in(self, machine: Machine) -> None:
        login = InternalAuthenticateRequest(name=self.user, password=b"secret")
        self.token = None
        if response := await self.attempt("Auth/Authenticate", login, machine):
            self.token = response.token.encode()

    async def _send(self, call: Call) -> Any:
        machine, loop = call.machine, asyncio.get_running_loop()
        answer: asyncio.Future[Any] = loop.create_future()

        def settle(result: object) -> None:
            machine.client_connections.pop(answer, None)
            loop.call_soon(lambda: answer.done() or answer.set_result(result))

        await asyncio.sleep(self.sim.settings.network_latency_s * self.rng.random())
        if not machine.is_serving:
            raise Unanswered("connection refused")
        machine.client_connections[answer] = partial(settle, Unanswered("connection closed"))
        task = machine.loop.create_task(self._handle(call, machine.server, settle))
        timer = loop.call_later(self.timeout_s, settle, Unanswered("deadline exceeded"))
        result = await answer
        timer.cancel()
        task.get_loop().call_soon(task.cancel)
        if isinstance(result, Exception):
            raise result
        name = call.method.partition("/")[2]
        prefix = "Auth" if call.method.startswith(("Auth/User", "Auth/Role")) else ""
        kind = getattr(rpc, f"{prefix}{'Compaction' if name == 'Compact' else name}Response")
        return kind.FromString(result)

    # On the member's event loop.

    async def _handle(self, call: Call, server: Any, settle: Any) -> None:
        call.applied_index = server.state.applied.index
        call.was_leader = server.node.is_leader()
        call.seen_term = rpc.PutResponse.FromString(server.api.header()).header.raft_term
        raw, path = call.request.SerializeToString(), f"/etcdserverpb.{call.method}"
        fast_parser = FAST_PARSERS.get(type(call.request))
        request = (fast_parser and fast_parser(raw)) or type(call.request).FromString(raw)
        try:
            api = await self.api_of(server, call.token)
            service = call.method.partition("/")[0]
            if call.method == "Maintenance/Snapshot":
                pause_s = self.rng.choice((0, 0.3, 3))
                method = lambda *_: backups.save(self.sim, call, api, pause_s)  # noqa: E731
            else:
                method = (SERVICES.get(service) or _lease_methods)(api)[path][1]
            method = api.access.guarded(path, method)
            if api.is_learner():
                request = type(call.request).FromString(raw)
                method = LearnerGuard(api.is_learner, server.options.version).unary(method)
            settle(await self._receive(method(request, raw), server.state.store))
        except WireError as error:
            settle(error)
        except Exception as error:
            call.machine.on_uncaught(error)
            settle(Unanswered("internal error"))

    async def _receive(self, response: Any, store: Store) -> bytes | Exception:
        """Take a response as `rpc.grpc.large_responses` sends it to a client that may be slow."""
        if not isinstance(response, bytes | LongRead):
            response = await response
        if not isinstance(response, LongRead):
            return bytes(response)
        reloads, pause_s, parts = store.reloads, self.rng.choice((0, 0, 0.02, 0.2)), []
        started = response.start(self, streamed=True)
        try:
            for part in await started:
                parts.append(part)
                await asyncio.sleep(pause_s)
        except CorruptionError:
            if store.reloads == reloads:
                raise
            return Unanswered("a snapshot has replaced the rows")
        finally:
            abandon(started)
        return b"".join(parts)

    async def api_of(self, server: Any, token: bytes | None) -> MemberApi:
        """Bind the API to a token, as `rpc.grpc.auth` does."""
        callers = server.callers
        if not callers.users.enabled:
            return server.api
        if not callers.caller(token, b"").is_known and callers.is_to_come(token):
            await callers.wait_linearizable()
        return callers.api(partial(callers.caller, token, b""))


def _lease_methods(api: MemberApi) -> dict[str, Any]:
    async def keep_alive(request: Any, _: bytes) -> bytes:
        ttl = api.lease_renew(request.ID)
        ttl = ttl if isinstance(ttl, int) else await ttl
        return api.header() + rpc.LeaseKeepAliveResponse(TTL=ttl).SerializeToString()

    async def time_to_live(request: Any, _: bytes) -> bytes:
        ttl = await api.lease_time_to_live(request.ID, with_keys=request.keys)
        fields = {"TTL": ttl.remaining_s, "grantedTTL": ttl.granted_s, "keys": ttl.keys}
        return api.header() + rpc.LeaseTimeToLiveResponse(**fields).SerializeToString()

    async def leases(*_: object) -> bytes:
        await api.lease_ids()
        return api.header()

    methods = {
        "Grant": lambda request, _: api.lease_grant(request),
        "Revoke": api.lease_revoke,
        "KeepAlive": keep_alive,
        "TimeToLive": time_to_live,
        "Leases": leases,
    }
    return {f"/etcdserverpb.Lease/Lease{name}": (None, one) for name, one in methods.items()}
