"""A session's key that exists without a claim, as after a restore, neither grants nor blocks."""

import asyncio

from kvorum.client import Client, Session
from tests.support.waiting import async_wait_until


async def test_session_does_not_take_the_position_of_a_released_key(
    client: Client, session: Session
) -> None:
    async def is_requeued() -> bool:
        return any(kv.create_revision > old for kv in (await client.kv.get(lock.key)).kvs)

    lock = session.lock(b"requeued")
    await (await lock.acquire()).release()
    old = (await client.kv.put(lock.key, lease=session.lease_id)).header.revision
    async with client.session() as other:
        rival = asyncio.create_task(other.lock(b"requeued").acquire())
        await async_wait_until(lambda: has_key(client, other.lock(b"requeued").key))
        again = asyncio.create_task(lock.acquire())
        hold = await rival
        await async_wait_until(is_requeued)
        assert not again.done()
        await hold.release()
        assert (await again).created > hold.created


async def test_idle_session_deletes_a_released_key_and_no_other(client: Client) -> None:
    async with client.session(ttl_s=3) as session:
        lock, held = session.lock(b"idle"), session.lock(b"held")
        await (await held.acquire()).release()
        await (await lock.acquire()).release()
        own = b"services/%x" % session.lease_id
        async with held, client.session() as other, asyncio.timeout(30):
            for key in (own, lock.key):
                await client.kv.put(key, lease=session.lease_id)
            await other.lock(b"idle").acquire()
            assert await has_key(client, own)
            assert await has_key(client, held.key)


async def has_key(client: Client, key: bytes) -> bool:
    return bool((await client.kv.get(key)).kvs)
