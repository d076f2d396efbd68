"""One `Mutex` or `Election` in the hands of several tasks."""

import asyncio
from functools import partial
from typing import Any

import pytest

from kvorum.client import Client, ElectionHold, MutexHold, Session
from tests.unit.client.concurrency.test_concurrency import DEADLINE_S, keys_of, wait_for_keys

both_kinds = pytest.mark.parametrize("kind", ["lock", "election"])


def acquirer(session: Session, kind: str) -> Any:
    """Return the function that acquires one new object."""
    if kind == "lock":
        return session.lock(b"x").acquire
    return partial(session.election(b"x").campaign, b"value")


async def release(hold: MutexHold | ElectionHold) -> None:
    await (hold.release() if isinstance(hold, MutexHold) else hold.resign())


@both_kinds
@pytest.mark.parametrize("in_task", [False, True])
async def test_release_after_a_timeout_spares_the_holder(
    client: Client, session: Session, kind: str, in_task: bool
) -> None:
    acquire = acquirer(session, kind)

    async def give_up() -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await (asyncio.create_task(acquire()) if in_task else acquire())
        for _ in range(2):
            await (asyncio.create_task(release(earlier)) if in_task else release(earlier))

    async with asyncio.timeout(DEADLINE_S):
        await release(earlier := await acquire())
        hold = await asyncio.create_task(acquire())
        await asyncio.create_task(give_up())
        assert await keys_of(client, b"x/")
        await release(hold)
        assert not await keys_of(client, b"x/")


@both_kinds
async def test_second_release_spares_the_holder(
    client: Client, session: Session, kind: str
) -> None:
    acquire, turns = acquirer(session, kind), asyncio.Barrier(2)

    async def hold() -> None:
        await acquire()
        await turns.wait()
        await turns.wait()

    async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as tasks:
        await release(first := await acquire())
        tasks.create_task(hold())
        await turns.wait()
        await release(first)
        assert await keys_of(client, b"x/")
        await turns.wait()


@both_kinds
async def test_cancelled_release_completes(client: Client, session: Session, kind: str) -> None:
    hold = await acquirer(session, kind)()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await release(hold)
    await wait_for_keys(client, b"x/", 0)


@pytest.mark.parametrize("in_task", [False, True])
async def test_leaving_a_released_block_spares_the_next_holder(
    client: Client, session: Session, in_task: bool
) -> None:
    mutex = session.lock(b"x")
    async with asyncio.timeout(DEADLINE_S):
        await (await mutex.__aenter__()).release()
        await asyncio.create_task(mutex.__aenter__())
        await (asyncio.create_task(mutex.__aexit__(None)) if in_task else mutex.__aexit__(None))
        assert await keys_of(client, b"x/")
        await mutex.__aexit__(None)
        assert not await keys_of(client, b"x/")


@both_kinds
async def test_hold_can_be_handed_to_another_task(
    client: Client, session: Session, kind: str
) -> None:
    acquire = acquirer(session, kind)
    async with asyncio.timeout(DEADLINE_S):
        await asyncio.create_task(release(await acquire()))
        assert not await keys_of(client, b"x/")
        await release(await asyncio.create_task(acquire()))
        assert not await keys_of(client, b"x/")


@both_kinds
@pytest.mark.parametrize("waits_already", [False, True])
async def test_hold_whose_key_is_deleted_blocks_nobody(
    client: Client, session: Session, kind: str, waits_already: bool
) -> None:
    async with asyncio.timeout(DEADLINE_S):
        lost = await acquirer(session, kind)()
        if not waits_already:
            await client.kv.delete(lost.key)
        waiting = asyncio.create_task(acquirer(session, kind)())
        if waits_already:
            await keys_of(client, b"x/")
            assert not waiting.done()
            await client.kv.delete(lost.key)
        assert (await waiting).created > lost.created
        await release(lost)
        assert await keys_of(client, b"x/") == [lost.key]


async def test_leader_keeps_its_term_with_a_new_value(session: Session) -> None:
    election = session.election(b"x")
    async with asyncio.timeout(DEADLINE_S):
        hold = await election.campaign(b"1")
        await asyncio.create_task(hold.proclaim(b"2"))
        again = await election.campaign(b"3")
        leader = await election.leader()
        assert (leader.value, leader.create_revision) == (b"3", hold.created)
        await again.resign()
        assert await election.leader() is None
