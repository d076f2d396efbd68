"""A damaged member takes a peer's database. The simulator has the crashes and the races."""

import asyncio
import errno
import os
import shutil
import weakref
from contextlib import asynccontextmanager
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest

from kvorum.client import Client
from kvorum.embed import repair
from kvorum.errors import CorruptionError
from kvorum.peer.copies import COPY_PATH, REPAIR_PATH
from kvorum.peer.options import request_headers
from kvorum.peer.pipeline import connection_to
from kvorum.proto.rpc_pb2 import CORRUPT, Compare, TxnRequest
from kvorum.storage.logout_file import read_logouts
from tests.support.embed.clusters import cluster_of_three
from tests.support.storage.bbolt.damage import overwrite, places_of
from tests.support.waiting import async_wait_until
from tests.unit.embed.test_member_damage import (
    DAMAGED,
    KEYS,
    committed,
    damage,
    database_of,
    encoded,
    is_ok,
    no_scrub,  # noqa: F401 - a fixture
    put,
    request,
    value_of,
)

pytestmark = [pytest.mark.usefixtures("forked_workers"), pytest.mark.slow]
extended = pytest.mark.extended


@asynccontextmanager
async def filled_cluster(folder):
    options = {"backend_batch_interval_s": 0.01, "snapshot_count": 10}
    async with cluster_of_three(folder, **options) as members:
        async with Client(members[0].client_urls) as client:
            for key in KEYS:
                await client.kv.put(key, value_of(key))
        for member in members:
            await member.server.reads.wait_linearizable()
            await async_wait_until(lambda one=member: [*one.config.snap_path.glob("*.snap")])
            await committed(member)
        yield members


def marker_of(member):
    return member.config.snap_path / "db.repaired"


async def repaired(member):
    await async_wait_until(lambda: marker_of(member).exists() and not member.is_repairing)
    async with Client(member.client_urls) as client:
        values = {kv.key: kv.value for kv in (await client.kv.get(b"k", b"l")).kvs}
    assert values == {key: value_of(key) for key in KEYS}
    assert await is_ok(member, "/readyz")


def read_damage(member):
    with pytest.raises(CorruptionError):
        member.server.state.store.kv_at(DAMAGED, member.server.state.store.revision)


async def obstacle_of(member, text):
    await async_wait_until(lambda: text in member._repair._obstacle)


def zero_leaf(member):
    leaf = next(one for one in places_of(database_of(member)) if one[:2] == (b"key", "leaf"))
    overwrite(database_of(member), leaf.start, bytes(leaf.end - leaf.start))


async def test_running_leader_is_repaired_once_and_stays_live(tmp_path, monkeypatch):
    async with filled_cluster(tmp_path) as (member, *_):
        identity, old_state = (member.id, member.client_urls), weakref.ref(member.server.state)
        damage(member)
        read_damage(member)
        while not marker_of(member).exists() or member.is_repairing:
            assert await is_ok(member, "/livez")
            assert (member.id, member.client_urls) == identity
        await repaired(member)
        assert old_state() is None
        metrics = (await request(member, "/metrics")).text
        assert f'last_repair_timestamp_seconds{{path="{database_of(member)}"}} 1' in metrics

        damage(member)
        read_damage(member)
        await obstacle_of(member, "less than a day ago")
        assert "kvorum_db_repairing 0" in (await request(member, "/metrics")).text
        during, open_received = [], repair.open_received

        async def watched(*arguments, **options):
            during.append((await request(member, "/metrics")).text)
            return await open_received(*arguments, **options)

        monkeypatch.setattr(repair, "open_received", watched)
        marker_of(member).unlink()
        await repaired(member)
        assert "kvorum_db_repairing 1" in during[0]


@extended
async def test_probe_that_connects_just_before_the_restart_is_answered(tmp_path):
    async with filled_cluster(tmp_path) as (_, member, _):
        url = urlsplit(member.client_urls[0])
        reader, writer = await asyncio.open_connection(url.hostname, url.port)
        damage(member)
        read_damage(member)
        await async_wait_until(lambda: member.is_repairing)
        writer.write(b"GET /livez HTTP/1.0\r\n\r\n")
        response = await reader.read()
        writer.close()
        assert response.endswith(b"\r\n\r\nok\n")
        await repaired(member)


async def test_two_damaged_members_repair_themselves_without_a_quorum(tmp_path):
    async with filled_cluster(tmp_path) as (sound, first, second):
        await asyncio.gather(first.stop(), second.stop())
        zero_leaf(first)
        database_of(second).unlink()
        sound.server.state.auth.logouts.add(b"alice", 7)
        await asyncio.gather(first.start(), second.start())
        for member in (first, second):
            await repaired(member)
            assert [*read_logouts(member.config.snap_path / "db.logouts").values()] == [7]


@extended
async def test_write_that_needs_a_damaged_value_leads_to_a_repair(tmp_path):
    async with filled_cluster(tmp_path) as (leader, member, _):
        failed = asyncio.ensure_future(member.wait_failed())
        damage(member)
        compare = Compare(key=DAMAGED, target=Compare.VALUE, value=value_of(DAMAGED))
        await leader.server.api.txn(*encoded(TxnRequest(compare=[compare], success=[put(b"a")])))
        await repaired(member)
        assert member.server.state.store.index.count(b"a", None) == 1
        assert failed.cancel()


@extended
async def test_of_two_running_members_the_lower_id_goes_first(tmp_path):
    async with filled_cluster(tmp_path) as members:
        first, second, _ = sorted(members, key=lambda member: member.id)
        marker_of(first).touch()
        for member in (first, second):
            damage(member)
            read_damage(member)
        await obstacle_of(second, "a damaged one goes first")
        marker_of(first).unlink()
        await repaired(second)
        assert marker_of(first).stat().st_mtime <= marker_of(second).stat().st_mtime


@extended
async def test_running_member_that_the_quorum_needs_waits(tmp_path):
    async with filled_cluster(tmp_path) as (member, _, away):
        await away.stop()
        damage(member)
        read_damage(member)
        await obstacle_of(member, "no quorum during its restart")
        await away.start()
        await repaired(member)


@extended
@pytest.mark.parametrize("obstacle", ["no room", "CORRUPT alarm"])
async def test_start_without_a_copy_says_why_and_changes_nothing(tmp_path, monkeypatch, obstacle):
    monkeypatch.setattr(repair, "ASK_S_MAX", 0.01)
    async with filled_cluster(tmp_path) as (*peers, member):
        await member.stop()
        zero_leaf(member)
        before = database_of(member).read_bytes()
        if obstacle == "no room":
            usage = SimpleNamespace(free=repair.SPARE_BYTES + 4096)
            monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
        else:
            for peer in peers:
                peer.server.state.alarms.activate((peer.id, CORRUPT))
        with pytest.raises(CorruptionError, match="self identifies as 0"):
            await member.start()
        assert member._repair._obstacle.count(obstacle) == 2
        assert database_of(member).read_bytes() == before


@extended
async def test_sound_database_that_is_too_old_is_refused(tmp_path):
    async with cluster_of_three(tmp_path, snapshot_count=5) as (leader, member, _):
        await committed(member)
        old = database_of(member).read_bytes()
        async with Client(leader.client_urls) as client:
            for key in KEYS:
                await client.kv.put(key, b"")
        await async_wait_until(lambda: member.server.snapshotter._index > 20)
        await member.stop()
        database_of(member).write_bytes(old)
        with pytest.raises(CorruptionError, match="it is older"):
            await member.start()
        assert not marker_of(member).exists()


@extended
async def test_unreadable_sector_at_a_start_leads_to_a_repair(tmp_path, monkeypatch):
    async with filled_cluster(tmp_path) as (_, member, _):
        await member.stop()
        path, pread = database_of(member), os.pread
        leaf = next(one for one in places_of(path) if one[:2] == (b"key", "leaf"))
        with path.open("rb") as old:

            def failing(fd, size, offset):
                if offset <= leaf.start < offset + size and os.path.sameopenfile(fd, old.fileno()):
                    raise OSError(errno.EIO, "Input/output error")
                return pread(fd, size, offset)

            monkeypatch.setattr(os, "pread", failing)
            await member.start()
            monkeypatch.setattr(os, "pread", pread)
        await repaired(member)


async def test_request_on_the_peer_port_gets_no_database_and_pushes_none(tmp_path):
    async with filled_cluster(tmp_path) as (sender, named, _):
        url, options = sender.config.listen_peer_urls[0], named.server.transport.options
        headers = [
            *request_headers(options),
            ("X-PeerURLs", "http://127.0.0.1:1"),
            ("X-Kvorum-Token", "guessed"),
            ("X-Kvorum-Index-Min", "0"),
            ("X-Kvorum-Room-Bytes", "ffffffff"),
        ]
        responses = []
        for path in (REPAIR_PATH, COPY_PATH):
            connection = connection_to(url, options)
            responses.append(await connection.request("POST", path, headers))
            connection.close()
        assert [one.status for one in responses] == [500, 403]
        assert all(one.text.endswith("no such copy was asked for") for one in responses)
