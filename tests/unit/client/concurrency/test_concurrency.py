"""Sessions, locks and elections against a real member."""

import asyncio
from contextlib import aclosing

import pytest

from kvorum.client import (
    Client,
    Election,
    Mirror,
    prefix_range,
)
from kvorum.client.calls.methods import ALARM
from kvorum.errors import NotElectionLeaderError, SessionExpiredError
from kvorum.proto.rpc_pb2 import NOSPACE, AlarmRequest
from tests.support.servers import Server
from tests.support.waiting import async_wait_until
from tests.unit.client.conftest import Clock

DEADLINE_S = 60


async def keys_of(client: Client, prefix: bytes) -> list[bytes]:
    return [kv.key for kv in (await client.kv.get(*prefix_range(prefix))).kvs]


async def wait_for_keys(client: Client, prefix: bytes, count: int) -> None:
    async def has_count() -> bool:
        return len(await keys_of(client, prefix)) == count

    await async_wait_until(has_count)


async def test_lock_is_held_by_one_session_at_a_time(member: Server) -> None:
    held: list[int] = []

    async def work(number: int) -> None:
        async with (
            Client([member.target]) as client,
            client.session() as session,
            session.lock(b"one/after") as mutex,
        ):
            assert mutex.key == b"one/after/%x" % session.lease_id
            assert mutex.revision >= mutex.created > 0
            held.append(number)
            await asyncio.sleep(0.02)
            assert held[-1] == number
            held.append(-number)

    async with asyncio.timeout(DEADLINE_S):
        await asyncio.gather(*(work(number) for number in range(1, 6)))
    assert sorted(held) == [-5, -4, -3, -2, -1, 1, 2, 3, 4, 5]


async def test_cancelled_lock_waiter_leaves_queue(client: Client) -> None:
    async with client.session() as first, client.session() as second, client.session() as third:
        hold = await first.lock(b"queue").acquire()
        waiting = asyncio.ensure_future(second.lock(b"queue").acquire())
        await wait_for_keys(client, b"queue/", 2)
        after = asyncio.ensure_future(third.lock(b"queue").acquire())
        await wait_for_keys(client, b"queue/", 3)
        waiting.cancel()
        await wait_for_keys(client, b"queue/", 2)
        assert not after.done()
        await hold.release()
        await after


async def test_lock_is_lost_with_its_session(client: Client, clock: Clock) -> None:
    async with client.session() as holder, client.session(ttl_s=3000) as waiter:
        await holder.lock(b"lost").acquire()
        mutex = waiter.lock(b"lost")
        waiting = asyncio.ensure_future(mutex.acquire())
        await wait_for_keys(client, b"lost/", 2)
        await client.leases.revoke(waiter.lease_id)
        await holder.close()
        with pytest.raises(SessionExpiredError):
            await waiting
        clock.advance(1000)  # the next renewal finds no lease
        await waiter.wait_done()
    assert await keys_of(client, b"lost/") == []


async def test_election_has_one_leader_and_observe_sees_every_change(client: Client) -> None:
    async with client.session() as one, client.session() as other:
        first, second = one.election(b"e"), other.election(b"e")
        assert await first.leader() is None
        async with aclosing(second.observe()) as leaders:
            reported = asyncio.ensure_future(anext(leaders))
            hold = await first.campaign(b"first")
            assert (await reported).kvs[0].value == b"first"
            standing = asyncio.ensure_future(second.campaign(b"second"))
            await wait_for_keys(client, b"e/", 2)
            await hold.proclaim(b"first again")
            assert (await anext(leaders)).kvs[0].value == b"first again"
            await hold.resign()
            successor = await standing
            response = await anext(leaders)
            assert response.kvs[0].value == b"second"
            assert response.header.member_id
        leader = await first.leader()
        assert leader.key == second.key == successor.key
        with pytest.raises(NotElectionLeaderError):
            await hold.proclaim(b"late")
        await successor.resign()
        assert isinstance(second, Election)
        assert await second.leader() is None


async def test_mirror_has_every_key_and_every_change(client: Client) -> None:
    wanted = [b"mirror/%04d" % number for number in range(1500)]
    for start in range(0, 1500, 100):
        await asyncio.gather(*(client.kv.put(key, b"v") for key in wanted[start : start + 100]))
    mirror = Mirror(client, b"mirror/")
    found = [kv.key async for kvs in mirror.pages() for kv in kvs]
    assert found == wanted
    await client.kv.delete(wanted[0])
    async with mirror.changes() as watcher:
        response = await anext(watcher)
    assert response.events[0].kv.key == wanted[0]


async def test_disarm_clears_all_alarms(client: Client) -> None:
    for member_id in (1, 2):
        request = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member_id, alarm=NOSPACE)
        await client.maintenance._call(ALARM, request, 5.0)
    response = await client.maintenance.disarm()
    assert [alarm.memberID for alarm in response.alarms] == [1, 2]
    assert not (await client.maintenance.alarms()).alarms
    await client.maintenance.defragment()
