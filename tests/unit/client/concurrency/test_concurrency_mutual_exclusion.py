"""Locks and elections have one holder, whatever happens to tasks, requests and leases."""

import asyncio
import random
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from typing import Any

import pytest

from kvorum.client import Client, ConnectionLostError, Election, Mutex, Session, keepalive
from kvorum.client.calls.methods import TXN
from kvorum.client.calls.transport import Transport
from kvorum.errors import LeaseNotFoundError, SessionExpiredError, WireError
from tests.support.rounds import rounds
from tests.support.seeds import seeds
from tests.support.servers import Server
from tests.unit.client.concurrency.test_concurrency import DEADLINE_S, keys_of, wait_for_keys


class Network:
    """Decides the fate of each transaction: `ok`, `response lost` or `delayed`."""

    def __init__(self) -> None:
        self.next_fate: Callable[[], str] = lambda: "ok"
        self.delayed: list[Callable[[], Any]] = []
        """Requests that were reported as lost, and have not reached the member yet."""

    async def deliver(self) -> None:
        while self.delayed:
            with suppress(WireError):
                await self.delayed.pop()()


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Network:
    network, unary = Network(), Transport.unary

    async def lossy(transport: Transport, method: Any, request: Any, **options: Any) -> Any:
        fate = network.next_fate() if method.path == TXN.path else "ok"
        if fate == "delayed":
            network.delayed.append(lambda: unary(transport, method, request, **options))
        else:
            response = await unary(transport, method, request, **options)
            if fate == "ok":
                return response
        raise ConnectionLostError(fate)

    monkeypatch.setattr(Transport, "unary", lossy)
    return network


def once(fate: str) -> Callable[[], str]:
    fates = iter([fate])
    return lambda: next(fates, "ok")


class Contest:
    """Tasks that fight for one name, through a few shared sessions."""

    def __init__(self, client: Client, name: bytes, rng: random.Random) -> None:
        self.client, self.name, self.rng = client, name, rng
        self.sessions: list[Session] = []
        self.revoked: set[int] = set()
        self.holders: dict[object, int] = {}
        """The lease of each task that is in the critical section."""
        self.tokens: list[int] = []
        self.shared: dict[Session, tuple[Mutex, Election]] = {}

    async def attempt(self) -> None:
        session = self.rng.choice(self.sessions)
        mutex, election = session.lock(self.name), session.election(self.name)
        if self.rng.random() < 0.7:
            mutex, election = self.shared.setdefault(session, (mutex, election))
        style = self.rng.randrange(4)
        if style == 0:
            async with mutex as hold:
                await self.hold(session, hold.created)
                if self.rng.random() < 0.5:
                    await hold.release()
                    await asyncio.sleep(self.rng.random() / 50)
        elif style == 1:
            hold = await mutex.acquire()
            try:
                await self.hold(session, hold.created)
            finally:
                await hold.release()
        else:
            term = await election.campaign(b"value")
            try:
                await self.hold(session, term.created)
            finally:
                await term.resign()

    async def hold(self, session: Session, token: int) -> None:
        self.holders[task := asyncio.current_task()] = session.lease_id
        try:
            alive = [lease for lease in self.holders.values() if lease not in self.revoked]
            assert len(alive) <= 1
            if session.lease_id not in self.revoked:
                assert token > max(self.tokens, default=0)
                self.tokens.append(token)
                key = session.lock(self.name).key
                found = (await self.client.kv.get(key)).kvs
                is_held = bool(found) and found[0].create_revision == token
                assert is_held or session.lease_id in self.revoked
            await asyncio.sleep(self.rng.random() / 200)
        finally:
            del self.holders[task]

    async def work(self) -> None:
        for _ in range(8):
            task = asyncio.create_task(self.attempt())
            for _ in range(self.rng.choice([0, 0, 1, 2])):
                await asyncio.wait([task], timeout=self.rng.expovariate(100))
                task.cancel()
            await asyncio.wait([task])
            if not task.cancelled():
                with suppress(ConnectionLostError, SessionExpiredError, LeaseNotFoundError):
                    task.result()

    async def disturb(self, network: Network, stack: AsyncExitStack) -> None:
        while True:
            await asyncio.sleep(self.rng.expovariate(30))
            await network.deliver()
            if self.rng.random() < 0.2:
                fresh = await stack.enter_async_context(self.client.session())
                self.sessions.append(fresh)
                lease_id = self.sessions.pop(0).lease_id
                self.revoked.add(lease_id)
                await self.client.leases.revoke(lease_id)


@rounds(1, 3)
async def test_locks_stay_exclusive_under_cancellation_loss_and_expiry(
    member: Server, network: Network, count: int
) -> None:
    for seed in seeds(count):
        rng = random.Random(seed)
        network.next_fate = lambda rng=rng: rng.choice(["response lost", "delayed", *["ok"] * 14])
        async with Client([member.target]) as client, AsyncExitStack() as stack:
            contest = Contest(client, b"contest%d" % seed, rng)
            for _ in range(3):
                contest.sessions.append(await stack.enter_async_context(client.session()))
            async with asyncio.timeout(3 * DEADLINE_S), asyncio.TaskGroup() as tasks:
                disturbing = tasks.create_task(contest.disturb(network, stack))
                await asyncio.wait([tasks.create_task(contest.work()) for _ in range(8)])
                disturbing.cancel()
            assert contest.tokens
            network.next_fate = lambda: "ok"
            await network.deliver()
            await wait_for_keys(client, contest.name + b"/", 0)


async def test_leaving_a_nested_block_keeps_the_lock(client: Client, session: Session) -> None:
    outer = session.lock(b"nested")
    async with asyncio.timeout(DEADLINE_S), outer:
        async with session.lock(b"nested"), outer:
            pass
        assert await keys_of(client, b"nested/") == [outer.key]
    assert await keys_of(client, b"nested/") == []


async def test_repeated_release_does_not_end_the_hold_of_another_task(
    client: Client, session: Session
) -> None:
    async with session.lock(b"twice") as first:
        pass
    await asyncio.create_task(session.lock(b"twice").acquire())
    await first.release()
    assert await keys_of(client, b"twice/") == [first.key]


async def test_candidate_whose_lease_ended_does_not_win(client: Client) -> None:
    async with client.session() as leader, client.session() as candidate:
        await leader.election(b"ended").campaign(b"1")
        waiting = asyncio.create_task(candidate.election(b"ended").campaign(b"2"))
        await wait_for_keys(client, b"ended/", 2)
        await client.leases.revoke(candidate.lease_id)
        await leader.close()
        with pytest.raises(SessionExpiredError):
            await waiting


async def test_session_paused_past_its_ttl_gets_no_lock(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with client.session(ttl_s=60) as session:
        acquiring = asyncio.create_task(session.lock(b"paused").acquire())
        await asyncio.sleep(0)
        monkeypatch.setattr(keepalive, "monotonic", lambda: time.monotonic() + 60)
        with pytest.raises(SessionExpiredError):
            await acquiring
        with pytest.raises(LeaseNotFoundError):
            await session.lock(b"paused").acquire()


async def test_waiter_fails_as_soon_as_its_session_ends(client: Client) -> None:
    async with client.session() as holder, client.session() as waiter:
        await holder.lock(b"soon").acquire()
        waiting = [asyncio.create_task(waiter.lock(b"soon").acquire()) for _ in range(2)]
        await wait_for_keys(client, b"soon/", 2)
        await waiter.close()
        for task in waiting:
            with pytest.raises(SessionExpiredError):
                await task


@pytest.mark.parametrize("fate", ["response lost", "delayed"])
async def test_put_with_an_unknown_outcome_leaves_no_key(
    client: Client, session: Session, network: Network, fate: str
) -> None:
    network.next_fate = once(fate)
    async with session.lock(b"unknown") as mutex:  # the put is repeated
        assert await keys_of(client, b"unknown/") == [mutex.key]
    await network.deliver()
    await wait_for_keys(client, b"unknown/", 0)

    def lose_and_cancel() -> str:
        network.next_fate = lambda: "ok"
        acquiring.cancel()
        return fate

    network.next_fate = lose_and_cancel
    acquiring = asyncio.create_task(session.lock(b"cancelled").acquire())
    with pytest.raises(asyncio.CancelledError):
        await acquiring
    await network.deliver()
    await wait_for_keys(client, b"cancelled/", 0)


async def test_late_delete_spares_next_holder(
    client: Client, session: Session, network: Network
) -> None:
    async with session.lock(b"late"):
        network.next_fate = once("delayed")
    assert network.delayed
    async with session.lock(b"late") as mutex:
        await network.deliver()
        assert await keys_of(client, b"late/") == [mutex.key]
