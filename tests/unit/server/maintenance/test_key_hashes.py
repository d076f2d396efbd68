"""HashKV of a running member."""

import asyncio
from unittest.mock import Mock

import pytest

from kvorum.mvcc.revision import NEVER_COMPACTED
from kvorum.proto.rpc_pb2 import CompactionRequest, DeleteRangeRequest
from kvorum.server.maintenance import key_hashes
from kvorum.server.server import EtcdServer
from tests.support.server.members import DEADLINE_S, ask, put, put_many, running
from tests.support.waiting import async_wait_until


async def compact(server: EtcdServer, revision: int) -> None:
    await ask(server.api.compact, CompactionRequest(revision=revision))


async def compacted_after_a_put(server: EtcdServer) -> int:
    revision = await put(server, b"k")
    await compact(server, revision)
    await async_wait_until(lambda: not server.state.store.compactions)
    return revision


async def test_compactions_are_hashed_after_the_first_request_for_such_a_hash(server) -> None:
    hashes = server.maintenance.key_hashes
    await compacted_after_a_put(server)
    await hashes.at(0)
    await hashes.at(await put(server, b"k"))
    first = await compacted_after_a_put(server)
    assert server.state.store.compaction_hashes.newest_first() == []
    assert (await hashes.at(first)).compact_revision == first  # so that a leader skips it
    second = await compacted_after_a_put(server)
    assert (await hashes.at(second)).compact_revision == first


@pytest.mark.parametrize("has_check", [True, False])
async def test_first_compaction_is_hashed_only_for_the_check(tmp_path, has_check) -> None:
    async with running(tmp_path, compact_hash_check=has_check) as server:
        revision = await compacted_after_a_put(server)
        assert (server.state.store.compaction_hashes.at(revision) is not None) == has_check


async def test_compaction_without_a_live_key_is_always_hashed(server) -> None:
    await put(server, b"k")
    await ask(server.api.delete_range, DeleteRangeRequest(key=b"k"))
    revision = server.state.store.revision
    await compact(server, revision)
    assert (await server.maintenance.key_hashes.at(revision)).compact_revision == NEVER_COMPACTED


async def test_hash_at_compact_revision_equals_compaction_hash(server: EtcdServer) -> None:
    """Also while it is being made: members that are asked at the same time have the same answer."""
    server.state.store.compaction_hashes.enabled = True
    await put_many(server, 3000)
    await put_many(server, 3000)
    revision = server.state.store.revision
    await compact(server, revision)
    assert server.state.store.compactions[0].is_hashing
    early = await server.maintenance.key_hashes.at(revision)
    assert (early.compact_revision, early.revision) == (NEVER_COMPACTED, revision)
    await async_wait_until(lambda: not server.state.store.compactions)
    assert await server.maintenance.key_hashes.at(revision) == early


async def test_hash_of_a_compaction_does_not_wait_for_a_pin(server: EtcdServer) -> None:
    await put_many(server, 10)
    store = server.state.store
    store.compaction_hashes.enabled = True
    store.pins.add(store.revision)
    revision = await put(server, b"k000000")
    await compact(server, revision)
    assert (
        await asyncio.wait_for(server.maintenance.key_hashes.at(revision), 30)
    ).revision == revision
    assert not store.counters.rows_compacted


async def test_hash_behind_a_blocked_compaction_sleeps(server, monkeypatch) -> None:
    server.state.store.compaction_hashes.enabled = True
    pin = server.state.store.pins.add(1)
    for _ in range(2):
        revision = await put(server, b"k")
        await compact(server, revision)
    turns = Mock(wraps=key_hashes.next_turn)
    monkeypatch.setattr(key_hashes, "next_turn", turns)
    hashing = asyncio.ensure_future(server.maintenance.key_hashes.at(revision))
    await put_many(server, 10)
    for _ in range(100):
        await asyncio.sleep(0)
    assert turns.call_count <= 1
    pin.release()
    assert (await asyncio.wait_for(hashing, DEADLINE_S)).revision == revision


async def test_hash_whose_pin_is_revoked_begins_again(server: EtcdServer) -> None:
    for _ in range(2):
        await put_many(server, 3000)
    store = server.state.store
    hashing = asyncio.ensure_future(server.maintenance.key_hashes.at(0))
    await asyncio.sleep(0)
    store.compact(store.revision - 1)
    store.pins.revoke_before(store.revision - 1)
    while store.step_compaction():
        pass
    assert (await asyncio.wait_for(hashing, DEADLINE_S))[:2] == store.hash_kv()[:2]


async def test_hash_after_compaction_at_0_uses_newest_revision(server: EtcdServer) -> None:
    """0 asks for the newest revision; members that were restarted know no hash made at 0."""
    await compact(server, 0)
    await async_wait_until(lambda: not server.state.store.compactions)
    revision = await put(server, b"k")
    hashed = await server.maintenance.key_hashes.at(0)
    assert hashed.revision == revision
    assert hashed == await server.maintenance.key_hashes.at(revision)


async def test_equal_hash_requests_share_one_scan(server: EtcdServer) -> None:
    await put_many(server, 5000)
    hashes, store = server.maintenance.key_hashes, server.state.store
    wanted = store.hash_kv()[0]
    first, *others = [asyncio.ensure_future(hashes.at(0)) for _ in range(10)]
    await asyncio.sleep(0)  # all have begun
    assert len(store.pins) == 1
    first.cancel()  # who takes the steps goes away; the others still get their answer
    async with asyncio.timeout(DEADLINE_S):
        assert {hashed.value for hashed in await asyncio.gather(*others)} == {wanted}
    with pytest.raises(asyncio.CancelledError):
        await first
    assert not store.pins
