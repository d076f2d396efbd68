"""Clients of the Lock and Election services. `queues` checks what they get."""

import asyncio
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

from kvorum.errors import WireError
from kvorum.proto import election_pb2 as election
from kvorum.proto import lock_pb2 as lock
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.clients.client import Client, Unanswered

TTLS_S = (2, 5, 10)


class Contender:
    """Takes a lock or a leadership again and again, and ends it in one of several ways."""

    def __init__(self, client: Client, names: list[bytes]) -> None:
        self._client, self._names = client, names
        self._sim, self._rng = client.sim, client.rng
        self._lease = 0
        client.timeout_s = self._rng.choice((0.5, 3, 10))

    async def run(self, is_running: Callable[[], bool]) -> None:
        while is_running():
            if await self._has_lease():
                await self._contend(self._rng.choice(self._names))
            await asyncio.sleep(self._rng.expovariate(3))
            await self._revoke_unnamed()

    async def _revoke_unnamed(self) -> None:
        """A member grants a long lease to a caller that names none. Nobody wants to wait for it."""
        model = self._sim.oracle.model
        for key, kv in model.keys[-1].items():
            times = model.now.lease_times.get(kv.lease)
            if key.startswith(b"L") and times and times.ttl_s > max(TTLS_S):
                await self._client.attempt("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=kv.lease))

    async def _has_lease(self) -> bool:
        attempt = self._client.attempt
        if self._lease in self._sim.oracle.model.now.leases:
            await attempt("Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=self._lease))
            return True
        self._lease = self._sim.unique()
        grant = rpc.LeaseGrantRequest(ID=self._lease, TTL=self._rng.choice(TTLS_S))
        return await attempt("Lease/LeaseGrant", grant) is not None

    def _value(self) -> bytes:
        return b"%d" % self._sim.unique()

    async def _contend(self, name: bytes) -> None:
        sim, rng, attempt = self._sim, self._rng, self._client.attempt
        sent_index, member = sim.oracle.index, rng.choice(sim.members() or sim.machines)
        lease = 0 if rng.random() < 0.05 else self._lease
        if rng.random() < 0.5:
            wish = "Lock/Lock", lock.LockRequest(name=name, lease=lease)
        else:
            fields = {"name": name, "lease": lease, "value": self._value()}
            wish = "Election/Campaign", election.CampaignRequest(**fields)
        sent_s, granted = sim.kernel.now, await attempt(*wish, member)
        if granted is None:
            sim.responses.queues.check_not_overlooked(name, lease, sent_index, sent_s)
            return
        await asyncio.sleep(rng.expovariate(5))
        if hasattr(granted, "leader"):
            await self._lead(granted.leader)
        elif rng.random() < 0.8:
            await attempt("Lock/Unlock", lock.UnlockRequest(key=granted.key))
        if rng.random() < 0.2:
            await attempt("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=self._lease))

    async def _lead(self, leader: Any) -> None:
        """Proclaim and resign in any order, so also after the leadership has ended."""
        for _ in range(self._rng.randint(1, 5)):
            proclamation = election.ProclaimRequest(leader=leader, value=self._value())
            steps = (
                ("Election/Proclaim", proclamation),
                ("Election/Leader", election.LeaderRequest(name=leader.name)),
                ("Election/Resign", election.ResignRequest(leader=leader)),
            )
            await self._client.attempt(*self._rng.choice(steps))


async def observe(client: Client, name: bytes, is_running: Callable[[], bool]) -> None:
    sim = client.sim
    while is_running():
        member, last = client.rng.choice(sim.members() or sim.machines), None
        if sim.oracle.model.now.auth.enabled:
            await client.log_in(member)
        with (
            suppress(WireError, Unanswered, TimeoutError),
            closing(await client.open("Election/Observe", member)) as stream,
        ):
            stream.send(election.LeaderRequest(name=name))
            async with asyncio.timeout(client.rng.uniform(1, 10)):
                while response := await stream.receive():
                    sim.responses.queues.check_observed(name, response.kv, last)
                    last = response.kv
        await asyncio.sleep(client.rng.random())
