"""Checks the library's sessions, locks and elections: what a program believes must be true."""

import asyncio
from dataclasses import dataclass

from kvorum.client.concurrency.session import Session
from kvorum.client.keepalive import KeepAlive
from tests.simulation.situations import situation
from tests.simulation.world.kernel import Process
lazy from tests.simulation.clients.applications import Application
lazy from tests.simulation.cluster import Simulation

NAME = b"b/lock"
"""A lock and an election of one name share their queue."""
ROUNDING_S = 1e-3

LOST_LOCK = situation("a holder of the library's lock loses its session")
TAKEN_OVER = situation("the library's lock is acquired before its holder has released it")


@dataclass(eq=False)
class Belief:
    """That of one session in its lease."""

    process: Process
    keep_alive: KeepAlive

    @property
    def until_s(self) -> float:
        """When, by the last renewal, the library stops reporting the lease as alive."""
        process = self.process
        return process.now_s() + (self.keep_alive.ends_s - process.monotonic()) / process.rate

    @property
    def holds(self) -> bool:
        return self.keep_alive._error is None and self.until_s > self.process.kernel.now


class Holders:
    def __init__(self, sim: Simulation) -> None:
        self._sim, self._kernel = sim, sim.kernel
        self._beliefs: list[Belief] = []
        self.current: list[Belief] = []
        """Those who have acquired the lock, and have not begun to release it."""
        self._token = 0
        """The fencing token of the last acquisition."""

    def _check(self, condition: object, name: str, detail: str) -> None:
        self._kernel.check(condition, name, detail.__str__)

    def check_leases(self) -> None:
        """The library trusts a lease no longer than the leader may keep it, or has kept it."""
        for belief in tuple(self._beliefs):
            lease = self._sim.oracle.leases.by_id[belief.keep_alive.lease_id]
            end_s = lease.ended_s if lease.has_expired else lease.touched_s + lease.ttl_s
            until_s = belief.until_s
            detail = f"{belief.process.name} trusts {lease} until {until_s:.3f}"
            self._check(until_s <= end_s + ROUNDING_S, "lease ended early", detail)
            if lease.ended_s is not None and belief.keep_alive._error is not None:
                self._beliefs.remove(belief)

    async def contend(self, application: Application) -> None:
        """Start a session, and compete for the lock a few times."""
        rng = application.rng
        async with application.client.session(ttl_s=rng.choice((2, 3, 6))) as session:
            belief = Belief(application.process, session._keep_alive)
            self._beliefs.append(belief)
            while self._sim.is_eventful and rng.random() < 0.8:
                await self._hold(application, session, belief)

    async def _hold(self, application: Application, session: Session, belief: Belief) -> None:
        rng = application.rng
        is_lock = rng.random() < 0.6
        claim = session.lock(NAME) if is_lock else session.election(NAME)
        try:
            async with asyncio.timeout(rng.choice((0.05, 1, None, None))) as patience:
                hold = await (claim.acquire() if is_lock else claim.campaign(b"value"))
        except TimeoutError:
            if not patience.expired():
                raise
            return
        created = hold.created
        self._kernel.note(application.name, "holds the lock, with the token", created)
        self._check_acquired(belief, claim.key, created)
        self.current.append(belief)
        await asyncio.sleep(rng.expovariate(0.5))
        if self._sim.is_eventful and rng.random() < 0.1:  # it blocks its loop, beyond the TTL
            self._kernel.thread.sleep(max(0, belief.until_s - self._kernel.now) + rng.uniform(0, 3))
        self.current.remove(belief)
        if not belief.holds:
            self._kernel.reach(LOST_LOCK)
        self._kernel.note(application.name, "releases the lock")
        await (hold.release() if is_lock else hold.resign())
        is_left = belief.holds and self._queue().get(claim.key) == created
        self._check(not is_left, "lock", f"{application} has released {claim.key}, but it exists")

    def _queue(self) -> dict[bytes, int]:
        keys = self._sim.oracle.model.keys[-1]
        return {key: kv.create_revision for key, kv in keys.items() if key.startswith(NAME)}

    def _check_acquired(self, belief: Belief, key: bytes, created: int) -> None:
        name, queue = belief.process.name, self._queue()
        self._check(belief.holds, "lock", f"{name} acquires it with a session that has ended")
        is_first = queue.get(key) == created == min(queue.values())
        self._check(is_first, "lock", f"{name} acquires it with {created}, in the queue {queue}")
        self._check(created > self._token, "lock", f"the token {created} follows {self._token}")
        self._token = created
        for other in self.current:
            self._check(not other.holds, "lock", f"{name} and {other.process.name} both hold it")
            self._kernel.reach(TAKEN_OVER)
