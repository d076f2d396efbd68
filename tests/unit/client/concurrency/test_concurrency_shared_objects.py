"""One `Mutex` or `Election` in the hands of several tasks."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kvorum.client import Client, Session
from tests.unit.client.concurrency.test_concurrency import DEADLINE_S, keys_of

both_kinds = pytest.mark.parametrize("kind", ["lock", "election"])


def methods(session: Session, kind: str) -> tuple[Any, Any]:
    """Return how one new object is acquired, and how it is released."""
    if kind == "lock":
        mutex = session.lock(b"x")
        return mutex.acquire, mutex.release
    election = session.election(b"x")
    return lambda: election.campaign(b"value"), election.resign


@both_kinds
@pytest.mark.parametrize("in_task", [False, True])
async def test_release_after_a_timeout_spares_the_holder(
    client: Client, session: Session, kind: str, in_task: bool
) -> None:
    acquire, release = methods(session, kind)

    async def give_up() -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await (asyncio.create_task(acquire()) if in_task else acquire())
        for _ in range(2):
            await (asyncio.create_task(release()) if in_task else release())

    async with asyncio.timeout(DEADLINE_S):
        await asyncio.create_task(acquire())
        await asyncio.create_task(give_up())
        assert await keys_of(client, b"x/")
        await release()
        assert not await keys_of(client, b"x/")


@both_kinds
async def test_second_release_spares_the_holder(
    client: Client, session: Session, kind: str
) -> None:
    (acquire, release), turns = methods(session, kind), asyncio.Barrier(2)

    async def hold() -> None:
        await acquire()
        await turns.wait()
        await turns.wait()

    async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as tasks:
        await acquire()
        await release()
        tasks.create_task(hold())
        await turns.wait()
        await release()
        assert await keys_of(client, b"x/")
        await turns.wait()


@both_kinds
async def test_cancelled_release_completes(client: Client, session: Session, kind: str) -> None:
    acquire, release = methods(session, kind)
    await acquire()
    (claim,) = session._claims.current.values()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await release()
    await claim.start_release()  # the task that the call has left behind
    assert not await keys_of(client, b"x/")


async def test_leaving_a_released_block_spares_the_next_holder(
    client: Client, session: Session
) -> None:
    mutex = session.lock(b"x")
    async with asyncio.timeout(DEADLINE_S), mutex:
        await mutex.release()
        await asyncio.create_task(mutex.__aenter__())
    assert await keys_of(client, b"x/")


@both_kinds
async def test_hold_can_be_handed_to_another_task(
    client: Client, session: Session, kind: str
) -> None:
    acquire, release = methods(session, kind)

    async def call(method: Any) -> None:
        await method()

    async with asyncio.timeout(DEADLINE_S):
        await acquire()
        await asyncio.create_task(call(release))
        assert not await keys_of(client, b"x/")
        await asyncio.create_task(call(acquire))
        await release()
        assert not await keys_of(client, b"x/")


@both_kinds
@pytest.mark.parametrize("waits_already", [False, True])
async def test_finished_task_whose_key_is_deleted_blocks_nobody(
    client: Client, session: Session, kind: str, waits_already: bool
) -> None:
    async with asyncio.timeout(DEADLINE_S):
        await asyncio.create_task(methods(session, kind)[0]())
        (key,) = await keys_of(client, b"x/")
        if not waits_already:
            await client.kv.delete(key)
        waiting = asyncio.create_task(methods(session, kind)[0]())
        if waits_already:
            await keys_of(client, b"x/")
            assert not waiting.done()
            await client.kv.delete(key)
        await waiting
        assert await keys_of(client, b"x/") == [key]


async def test_leader_campaigns_again_through_another_task(session: Session) -> None:
    election = session.election(b"x")
    async with asyncio.timeout(DEADLINE_S):
        await asyncio.create_task(election.campaign(b"1"))
        created = election.created
        await asyncio.create_task(election.campaign(b"2"))
        await election.campaign(b"3")
        leader = await election.leader()
    assert (leader.value, leader.create_revision) == (b"3", created)
