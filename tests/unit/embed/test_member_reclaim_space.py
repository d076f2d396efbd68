"""Members that make room by themselves: by schedule and rule, and when the cluster is full."""

import asyncio
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from kvorum.client import Client, op_put
from kvorum.embed import Member
from kvorum.errors import KvorumError, NoSpaceError
from kvorum.server.maintenance import defrag_space, nospace
from kvorum.storage.bbolt import BoltFile, BoltLayout, layout
from kvorum.storage.buckets import KEY
from tests.support.embed.clusters import cluster_of_three, member_of, new_url
from tests.support.embed.quota import FULL, OPTIONS, QUOTA, VALUE, fill, log_of
from tests.support.rows import revision_key
from tests.support.waiting import TIMEOUT_S, async_wait_until

pytestmark = pytest.mark.usefixtures("forked_workers")

ROOM = "disarmed the NOSPACE alarm: enough space was freed"


@pytest.fixture(autouse=True)
def _quick_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvorum.server.maintenance.maintenance.RECOVERY_POLL_INTERVAL_S", 0.2)


@pytest.mark.slow
async def test_nospace_recovery_frees_space_and_disarms_alarm(tmp_path: Path) -> None:
    options: dict[str, Any] = {
        "quota_backend_bytes": QUOTA,
        "auto_compaction_mode": "revision",
        "auto_compaction_retention": "20",
        "kvorum_nospace_auto_recovery": True,
    }
    async with cluster_of_three(tmp_path, **options) as members:
        leader = members[0]
        events = log_of(leader)
        async with Client(
            [url for one in members for url in one.client_urls], options=OPTIONS
        ) as client:
            await fill(client, keys=5)
            before = (await client.kv.get(b"k0")).kvs[0]
            await async_wait_until(lambda: ROOM in events.messages)
            newest = (await client.kv.put(b"again", b"")).header.revision
            assert (await client.kv.get(b"k0")).kvs[0] == before
            # What the retention keeps can still be read.
            assert (await client.kv.get(b"k0", revision=newest - 20)).kvs
        assert all(one.server.state.backend.size() < 0.9 * QUOTA for one in members)


async def test_nospace_recovery_with_live_data_logs_remediation(tmp_path, monkeypatch) -> None:
    options: dict[str, Any] = {"quota_backend_bytes": QUOTA, "kvorum_nospace_auto_recovery": True}
    async with (
        member_of(tmp_path, "m1", {"m1": new_url()}, **options) as member,
        Client(member.client_urls, options=OPTIONS) as client,
    ):
        events = log_of(member)
        await fill(client, keys=1000)
        await async_wait_until(lambda: FULL in events.messages)
        told = events.fields_of(FULL)
        assert "uses" in told["reason"]
        assert "kvorum keys top" in told["remediation"]
        with pytest.raises(NoSpaceError):
            await client.kv.put(b"k", b"")
        monkeypatch.setattr(nospace, "RETRY_S", 0)
        for _ in range(3):
            await member.server.maintenance.nospace_recovery._try()
        assert sum(member.server.counters.defrag_s.counts) == 1


async def test_nospace_recovery_tries_again_once_deletions_make_room(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(nospace, "DATA_MAX", 0)  # so that no deletion needs an exact size
    options: dict[str, Any] = {"quota_backend_bytes": QUOTA, "kvorum_nospace_auto_recovery": True}
    async with (
        member_of(tmp_path, "m1", {"m1": new_url()}, **options) as member,
        Client(member.client_urls, options=OPTIONS) as client,
    ):
        events = log_of(member)
        await fill(client, keys=1000)
        await async_wait_until(lambda: FULL in events.messages)
        revision = (await client.kv.delete(b"k1", b"l")).header.revision
        await client.kv.compact(revision, physical=True)
        monkeypatch.setattr(nospace, "RETRY_S", 0)
        await async_wait_until(lambda: ROOM in events.messages)
        assert sum(member.server.counters.defrag_s.counts) == 2


async def leave_thin_pages(directory: Path, peers: dict[str, str]) -> None:
    """Fill the quota with pages that are a quarter full, as stock's compactions can leave them."""
    async with member_of(directory, "m1", peers) as member, Client(member.client_urls) as client:
        for number in range(QUOTA // 2_048):
            await client.kv.put(b"k%d" % number, bytes(500))
        path = member.config.snap_path / "db"
    with BoltFile.open(path) as source, patch.object(layout, "FILL_SHARE", 0.25):
        buckets = [(name, partial(source.rows, name)) for name in source.bucket_names()]
        thin = b"".join(BoltLayout(buckets).chunks())
    path.write_bytes(thin)


@pytest.mark.pure
async def test_nospace_recovery_packs_thin_pages_also_after_a_failure(
    tmp_path, monkeypatch
) -> None:
    peers = {"m1": new_url()}
    await leave_thin_pages(tmp_path, peers)
    options: dict[str, Any] = {"quota_backend_bytes": QUOTA, "kvorum_nospace_auto_recovery": True}
    async with (
        member_of(tmp_path, "m1", peers, **options) as member,
        Client(member.client_urls, options=OPTIONS) as client,
    ):
        events = log_of(member)
        assert member.server.state.backend.size_in_use() > QUOTA
        with monkeypatch.context() as full_disk:
            full_disk.setattr(defrag_space, "RESERVE_BYTES", 1 << 60)
            await fill(client, keys=1)
            await async_wait_until(lambda: FULL in events.messages)
        monkeypatch.setattr(nospace, "RETRY_S", 0)
        await async_wait_until(lambda: ROOM in events.messages)


async def test_matching_rule_copies_a_file_at_first_and_after_growth(tmp_path: Path) -> None:
    peers = {"m1": new_url()}
    await leave_thin_pages(tmp_path, peers)
    async with (
        member_of(tmp_path, "m1", peers, kvorum_defrag_rule="dbSize > 0") as member,
        Client(member.client_urls, options=OPTIONS) as client,
    ):
        order, backend = defragmented([member]), member.server.state.backend
        for count in (1, 2):
            assert backend.size_in_use() > 0.9 * backend.size()
            for _ in range(2):
                await member.server.maintenance.defrag_rounds.round()
            assert len(order) == count
            await client.kv.put(b"large", bytes(1_000_000))
            backend.commit()


async def waste(client: Client, members: Sequence[Member]) -> None:
    """Leave much room free in the files."""
    for _ in range(60):
        newest = (await client.kv.put(b"k", VALUE)).header.revision
    databases = [one.server.state.backend for one in members]
    # What is compacted in the batch that put it never takes room.
    await async_wait_until(lambda: all(one.size_in_use() > 60 * len(VALUE) for one in databases))
    await client.kv.compact(newest)
    await async_wait_until(
        lambda: all(one.size() - one.size_in_use() > 500_000 for one in databases)
    )


RULE = "dbSizeFree > 100*1024"


def defragmented(members: Sequence[Member]) -> list[str]:
    """The names of members that are defragmented from now on. Two at once are an error."""
    order: list[str] = []

    def note(member: Member) -> None:
        busy = [one for one in members if one.server.maintenance.defragmenter.is_running]
        assert len(busy) < 2
        if busy == [member]:
            order.append(member.config.name)

    for member in members:
        defragmenter = member.server.maintenance.defragmenter
        defragmenter.listeners.append(lambda member=member: note(member))
    return order


@pytest.mark.slow
async def test_defrag_round_is_sequential_with_leader_last(tmp_path: Path) -> None:
    async with cluster_of_three(tmp_path, kvorum_defrag_rule=RULE) as members:
        order, leader = defragmented(members), members[0]
        rounds = leader.server.maintenance.defrag_rounds
        async with Client(leader.client_urls, options=OPTIONS) as client:
            await waste(client, members)
            before = [one.server.state.backend.size() for one in members]
            await rounds.round()
            assert len(order) == 3
            assert order[-1] == leader.config.name
            after = [one.server.state.backend.size() for one in members]
            assert all(small < large for small, large in zip(after, before, strict=True))
            await rounds.round()
            assert len(order) == 3  # there is nothing more to gain


@pytest.mark.slow
async def test_defrag_round_waits_for_running_defrag(tmp_path: Path) -> None:
    """By a client; or by the schedule, while a full cluster makes room."""
    async with cluster_of_three(tmp_path, kvorum_defrag_rule=RULE) as members:
        order, leader = defragmented(members), members[0]
        rounds = leader.server.maintenance.defrag_rounds
        async with Client(leader.client_urls, options=OPTIONS) as client:
            await waste(client, members)
            by_client = asyncio.ensure_future(client.maintenance.defragment(leader.client_urls[0]))
            await async_wait_until(lambda: order)
            await asyncio.gather(rounds.round(), rounds.round())
            await by_client
            assert order[0] == leader.config.name
            assert sorted(order) == ["m1", "m2", "m3"]


async def write_tenants(client: Client, count: int) -> None:
    """Write small values of four tenants in turn, so that each page has rows of all of them."""
    for first in range(0, count, 100):
        keys = [b"%d/%04d" % (number % 4, number) for number in range(first, first + 100)]
        await client.kv.txn().then(*(op_put(key, bytes(500)) for key in keys)).commit()


async def delete_and_compact(client: Client, start: bytes, end: bytes) -> None:
    await client.kv.compact((await client.kv.delete(start, end)).header.revision, physical=True)


async def test_nospace_recovery_tries_again_after_enough_scattered_deletes(
    tmp_path, monkeypatch
) -> None:
    options: dict[str, Any] = {"quota_backend_bytes": QUOTA, "kvorum_nospace_auto_recovery": True}
    async with (
        member_of(tmp_path, "m1", {"m1": new_url()}, **options) as member,
        Client(member.client_urls, options=OPTIONS) as client,
    ):
        events, order = log_of(member), defragmented([member])
        await write_tenants(client, 3_400)
        member.server.state.backend.commit()
        with pytest.raises(NoSpaceError):
            await client.kv.put(b"large", bytes(QUOTA // 4))
        await async_wait_until(lambda: FULL in events.messages)
        await delete_and_compact(client, b"0/", b"0/0010")
        # Not during a compaction: a poll from before it could have the half-done result copied.
        with monkeypatch.context() as patch:
            patch.setattr(nospace, "RETRY_S", 0)
            await member.server.maintenance.nospace_recovery._try()
        assert len(order) == 1
        await delete_and_compact(client, b"0/", b"0/2800")
        monkeypatch.setattr(nospace, "RETRY_S", 0)
        await async_wait_until(lambda: ROOM in events.messages)
        assert len(order) == 2


async def test_matching_rule_copies_a_file_that_has_lost_scattered_rows(tmp_path: Path) -> None:
    options: dict[str, Any] = {"kvorum_defrag_rule": "dbSize > 0", "compaction_batch_limit": 10}
    async with (
        member_of(tmp_path, "m1", {"m1": new_url()}, **options) as member,
        Client(member.client_urls, options=OPTIONS) as client,
    ):
        order, rounds = defragmented([member]), member.server.maintenance.defrag_rounds
        await write_tenants(client, 1_000)
        for number in range(4):  # beside these, the free pages are few
            await client.kv.put(b"large%d" % number, bytes(1_000_000))
        await rounds.round()
        await client.kv.delete(b"0/", b"1/")
        await delete_and_compact(client, b"1/", b"1/0002")
        for _ in range(2):
            await rounds.round()
        assert len(order) == 2


async def test_compaction_that_meets_damage_stops_the_member_and_names_the_page(
    tmp_path: Path,
) -> None:
    async with (
        member_of(tmp_path, "m1", {"m1": new_url()}) as member,
        Client(member.client_urls, options=OPTIONS) as client,
    ):
        state = member.server.state
        for key in (b"k1", b"k2", b"k3", b"k4", b"k5", b"k1"):
            revision = (await client.kv.put(key, b"value")).header.revision
        state.backend.commit()
        value = state.backend.get(KEY, revision_key(3, 0))
        with state.backend.path.open("r+b") as file:
            data = file.read().replace(revision_key(3, 0) + value, revision_key(4, 1) + value)
            file.seek(0)
            file.write(data)
        await client.kv.compact(revision)
        with pytest.raises(
            KvorumError, match=r"page \d+: key.* see docs/operate/damaged-member.md"
        ) as caught:
            await asyncio.wait_for(member.wait_failed(), TIMEOUT_S)
        assert "free disk space" not in str(caught.value)
