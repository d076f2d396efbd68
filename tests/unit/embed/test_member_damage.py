"""A running member whose database is damaged, and the scrub that finds that."""

import asyncio
import json
import os
from base64 import b64encode
from contextlib import asynccontextmanager

import pytest

from kvorum.client import Client, PrefixCache
from kvorum.datadir.amend import bump_revision_to
from kvorum.embed import Member
from kvorum.errors import CorruptionError, DatabaseDamagedError, StatusError
from kvorum.mvcc import long_reads, requests
from kvorum.mvcc.revision import row_key
from kvorum.proto.alarms import DATABASE_DAMAGED
from kvorum.proto.rpc_pb2 import (
    NOSPACE,
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)
from kvorum.runtime import clock
from kvorum.server.maintenance import index_saver, scrubber
from kvorum.server.scheduling.long_reads import LongRead, await_response
from kvorum.storage.backend import Backend
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.buckets import AUTH_USERS, KEY
from kvorum.storage.direct_reads import DirectFile
from tests.support.embed.clusters import cluster_of_three
from tests.support.server.fakes import recording_log
from tests.support.server.members import NEVER_S
from tests.support.servers import http_request
from tests.support.storage.bbolt import forge
from tests.support.storage.bbolt.damage import flip_after, flip_bit, places_of
from tests.support.waiting import async_wait_until
from tests.unit.embed.test_member import config_of

pytestmark = pytest.mark.usefixtures("forked_workers")
KEYS = [b"k%02d" % number for number in range(30)]
DAMAGED, SOUND = KEYS[10], KEYS[11]


@pytest.fixture(autouse=True)
def no_scrub(monkeypatch):
    monkeypatch.setattr(scrubber, "START_DELAY_S", NEVER_S)
    monkeypatch.setattr(scrubber, "COMMIT_PAUSE_S", 0)


def value_of(key):
    return b"balance of %b;" % key + bytes(900)


def database_of(member):
    return member.config.snap_path / "db"


async def committed(member):
    await member.server._workers.wait_committed()


async def scrub(member):
    own = member.server.maintenance.scrubber
    await committed(member)
    await own.scrub()
    return own.values()


@asynccontextmanager
async def filled(data, log=None, **more):
    config = config_of(data, unsafe_no_fsync=True, backend_batch_interval_s=0.01, **more)
    async with Member(config, log) as member, Client(member.client_urls) as client:
        for key in KEYS:
            await client.kv.put(key, value_of(key))
        await committed(member)
        yield member, client


def damage(member, key=DAMAGED):
    flip_after(database_of(member), b"balance of " + key)


def raises_damage():
    return pytest.raises(StatusError, match=DATABASE_DAMAGED)


async def request(member, *arguments):
    target = member.client_urls[0].removeprefix("http://")
    return await asyncio.to_thread(http_request, target, *arguments)


async def is_ok(member, path):
    return (await request(member, path)).status == 200


class Sink:
    def __init__(self, member, **create):
        self.messages, self.error = [], None
        stream = member.server.api.new_watch_stream(self)
        stream.handle(WatchRequest(create_request=WatchCreateRequest(**create)))

    def send(self, message):
        self.messages.append(message)
        return True

    def fail(self, error):
        self.error = error


async def snapshot(client):
    async for _ in client.maintenance.snapshot():
        pass


READS = {
    "get": ("kv/range", {"key": b64encode(DAMAGED).decode()}),
    "list": ("kv/range", {"key": "AA==", "range_end": "AA=="}),
    "hash": ("maintenance/hash", {}),
    "hash of keys": ("maintenance/hashkv", {}),
    "snapshot": ("maintenance/snapshot", {}),
    "defragmentation": ("maintenance/defragment", {}),
}


@pytest.mark.parametrize("read", READS)
async def test_read_of_damage_fails_and_an_only_voter_serves_the_rest(tmp_path, read):
    path, body = READS[read]
    async with filled(tmp_path) as (member, client):
        damage(member)
        response = await request(member, f"/v3/{path}", json.dumps(body))
        status = 503 if path == "kv/range" else 500  # only a read can be tried on another member
        assert (response.status, DATABASE_DAMAGED in response.text) == (status, True), response.text
        assert DATABASE_DAMAGED in (await client.maintenance.status()).errors
        assert (await client.kv.get(SOUND)).kvs[0].value == value_of(SOUND)
        await client.kv.put(b"later", b"")
        assert await is_ok(member, "/readyz")


async def test_client_with_one_endpoint_names_the_damage(tmp_path):
    async with filled(tmp_path) as (member, client):
        damage(member)
        with pytest.raises(DatabaseDamagedError):
            await client.kv.get(DAMAGED)
        with pytest.raises(DatabaseDamagedError):
            await PrefixCache(client, b"k").start()


async def test_each_caller_of_a_shared_hash_fails(tmp_path):
    async with filled(tmp_path) as (member, _):
        damage(member)
        hashes = [member.server.api.hash_kv(0) for _ in range(3)]
        results = await asyncio.gather(*hashes, return_exceptions=True)
        assert [*map(str, results)] == [DATABASE_DAMAGED] * 3


def put(key, **more):
    return RequestOp(request_put=PutRequest(key=key, value=b"new", **more))


GET = RequestOp(request_range=RangeRequest(key=DAMAGED))
WRITES = {
    "put": (lambda api: api.put(*encoded(put(DAMAGED, prev_kv=True).request_put)), [DAMAGED]),
    "delete": (
        lambda api: api.delete_range(*encoded(DeleteRangeRequest(key=DAMAGED, prev_kv=True))),
        [DAMAGED],
    ),
    "transaction": (
        lambda api: api.txn(*encoded(TxnRequest(success=[put(b"a"), GET, put(b"b")]))),
        [b"a", b"b"],
    ),
    "nested transaction": (
        lambda api: api.txn(
            *encoded(
                TxnRequest(
                    success=[
                        RequestOp(request_txn=TxnRequest(success=[put(DAMAGED, prev_kv=True)])),
                        put(b"b"),
                    ]
                )
            )
        ),
        [b"b", DAMAGED],
    ),
    "read-only transaction": (lambda api: api.txn(*encoded(TxnRequest(success=[GET]))), []),
}


def encoded(request):
    return request, request.SerializeToString()


@pytest.mark.parametrize("write", WRITES)
async def test_write_whose_response_needs_damage_is_applied_whole(tmp_path, write):
    call, changed = WRITES[write]
    async with filled(tmp_path) as (member, client):
        revision = member.server.state.store.revision
        damage(member)
        with raises_damage():
            await await_response(call(member.server.api))
        assert member.server.state.store.revision == revision + bool(changed)
        for key in changed:
            assert [kv.value for kv in (await client.kv.get(key)).kvs] in ([b"new"], [])
            assert member.server.state.store.index.record(key)[:8] == (revision + 1).to_bytes(8)
        await client.kv.put(b"later", b"")


async def test_write_that_needs_a_damaged_value_is_refused_before_raft(tmp_path):
    compare = Compare(key=DAMAGED, target=Compare.VALUE, value=b"")
    async with filled(tmp_path) as (member, client):
        damage(member)
        with pytest.raises(CorruptionError):
            member.server.api.txn(*encoded(TxnRequest(compare=[compare], success=[put(b"a")])))
        with pytest.raises(CorruptionError):
            member.server.api.put(*encoded(PutRequest(key=DAMAGED, ignore_value=True)))
        keeping = RequestOp(request_put=PutRequest(key=DAMAGED, ignore_value=True))
        with pytest.raises(CorruptionError):
            member.server.api.txn(*encoded(TxnRequest(success=[keeping])))
        await client.kv.put(b"later", b"")


@pytest.mark.parametrize("changed", [[DAMAGED], [KEYS[0], DAMAGED, KEYS[20]]], ids=len)
async def test_watch_that_needs_damage_fails_and_other_watches_go_on(tmp_path, changed):
    async with filled(tmp_path) as (member, client):
        damage(member)
        plain = Sink(member, key=b"k", range_end=b"l")
        failing = [
            Sink(member, key=b"k", range_end=b"l", start_revision=1),
            Sink(member, key=DAMAGED, start_revision=1),
            live := Sink(member, key=b"k", range_end=b"l", prev_kv=True),
        ]
        await member.server.api.txn(*encoded(TxnRequest(success=map(put, changed))))
        await async_wait_until(lambda: all(sink.error for sink in failing))
        assert {str(sink.error) for sink in failing} == {DATABASE_DAMAGED}
        await client.kv.put(SOUND, b"")
        assert (len(live.messages), len(plain.messages), plain.error) == (1, 3, None)


async def test_scrub_finds_damage_and_a_compaction_ends_it(tmp_path):
    log, events = recording_log()
    async with filled(tmp_path, log) as (member, client):
        revision = (await client.kv.put(DAMAGED, b"new")).header.revision
        assert (await scrub(member))["kvorum_db_damaged"] == 0
        damage(member)
        assert [(await scrub(member))["kvorum_db_damaged"] for _ in range(2)] == [1, 1]
        (event,) = [one for one in events if one.message == "the database is damaged"]
        assert (event.fields["key"], event.fields["revision"]) == (DAMAGED.decode(), 12)
        assert event.fields["path"] == str(database_of(member))
        assert "page " in event.fields["error"]
        assert "balance" not in str(event.fields)
        await client.kv.compact(revision, physical=True)
        assert (await scrub(member))["kvorum_db_damaged"] == 0
        assert not (await client.maintenance.status()).errors
        await snapshot(client)


def lose_row(member, key):
    """Leave what a lost write does: a valid leaf that lacks a row of the index."""
    state = member.server.state
    state.backend.delete(KEY, state.store.index.row_at(key, state.store.revision))


async def test_lost_rows_stay_damage_until_each_is_compacted(tmp_path):
    async with filled(tmp_path) as (member, client):
        for key in (DAMAGED, KEYS[20]):
            lose_row(member, key)
        with pytest.raises(DatabaseDamagedError):
            await client.kv.get(DAMAGED)
        for key in (DAMAGED, KEYS[20]):  # no read has missed the second
            assert (await scrub(member))["kvorum_db_damaged"] == 1
            with raises_damage():
                await snapshot(client)
            revision = (await client.kv.put(key, b"new")).header.revision
            await client.kv.compact(revision, physical=True)
        assert (await scrub(member))["kvorum_db_damaged"] == 0
        await snapshot(client)


async def test_lost_row_that_a_read_has_missed_stays_damage_after_a_restart(tmp_path):
    async with filled(tmp_path) as (member, client):
        await client.kv.put(DAMAGED, b"new")
        lose_row(member, DAMAGED)
        with pytest.raises(DatabaseDamagedError):
            await client.kv.get(DAMAGED)
    with pytest.raises(CorruptionError, match="is damaged"):
        await member.start()


async def test_start_with_a_saved_index_keeps_a_lost_row_for_damage(tmp_path, monkeypatch):
    monkeypatch.setattr(index_saver, "ROWS_MIN", 1)
    async with filled(tmp_path) as (member, client):
        row = row_key((await client.kv.put(DAMAGED, b"new")).header.revision)
        await client.kv.put(b"later", b"")
    with Backend.open(database_of(member)) as database:
        database.delete(KEY, row)
    async with member, Client(member.client_urls) as client:
        with raises_damage():
            await snapshot(client)
        with pytest.raises(DatabaseDamagedError):
            await client.kv.get(DAMAGED)
        assert (await client.kv.get(SOUND)).kvs[0].value == value_of(SOUND)


async def test_user_that_does_not_parse_is_damage_for_every_scrub(tmp_path):
    async with filled(tmp_path) as (member, _):
        member.server.state.backend.put(AUTH_USERS, b"alice", b"\xff")
        assert [(await scrub(member))["kvorum_db_damaged"] for _ in range(2)] == [1, 1]


async def test_disk_that_differs_from_the_cache_is_damage_but_spares_snapshots(
    tmp_path, monkeypatch
):
    """The disk has lost a write whose keys are in bounds. The cache may be the last copy."""
    async with filled(tmp_path) as (member, client):
        leaf = next(one for one in places_of(database_of(member)) if one[:2] == (b"key", "leaf"))
        inode, read = database_of(member).stat().st_ino, DirectFile.read

        def read_other_padding(file, offset, size):
            data = bytearray(read(file, offset, size))
            if offset < leaf.end <= offset + size and os.fstat(file._fd).st_ino == inode:
                data[leaf.end - 1 - offset] ^= 1
            return bytes(data)

        monkeypatch.setattr(DirectFile, "read", read_other_padding)
        assert (await scrub(member))["kvorum_db_damaged"] == 1
        await snapshot(client)
        await member.server.api.defragment()
        assert (await scrub(member))["kvorum_db_damaged"] == 0


async def test_scrub_finds_a_damaged_branch_that_only_a_snapshot_would_read(tmp_path):
    async with filled(tmp_path) as (member, client):
        (branch,) = [one for one in places_of(database_of(member)) if one.kind == "branch"]
        flip_bit(database_of(member), branch.start + 24)
        assert len((await client.kv.get(b"k", b"l")).kvs) == len(KEYS)
        assert (await scrub(member))["kvorum_db_damaged"] == 1


@pytest.mark.slow
async def test_members_that_are_all_damaged_keep_the_quorum_and_give_no_copy(tmp_path):
    async with cluster_of_three(tmp_path, backend_batch_interval_s=0.01) as members:
        leader = members[0]
        async with Client([url for one in members for url in one.client_urls]) as client:
            for key in KEYS:
                await client.kv.put(key, value_of(key))
            for member, key in zip(members, KEYS[::10], strict=True):
                await member.server.reads.wait_linearizable()
                await committed(member)
                damage(member, key)
            await scrub(leader)
            assert [await is_ok(leader, path) for path in ("/readyz", "/livez")] == [False, True]
            servers = [member.server for member in members]
            for member in members:
                await scrub(member)
            await async_wait_until(lambda: all(one._repair._obstacle for one in members))
            assert [member.server for member in members] == servers
            for key in KEYS:
                assert (await client.kv.get(key)).kvs[0].value == value_of(key)


@asynccontextmanager
async def without_checksums(data, **more):
    """A member on a file that has no checksums, with the empty row of a bump."""
    async with filled(data) as (member, _):
        path = database_of(member)
    bump_revision_to(path, 1000)
    path.write_bytes(forge.without_checksums(path.read_bytes()))
    config = config_of(data, unsafe_no_fsync=True, backend_batch_interval_s=0.01, **more)
    async with Member(config) as member:
        await member.server.state.finish_compactions()
        yield member


async def test_scrub_gives_checksums_and_changes_no_row(tmp_path):
    async with without_checksums(tmp_path) as member:
        before = await member.server.api.hash_database()
        assert member.server.state.backend.unchecked_leaves > 2
        values = await scrub(member)
        assert (values["kvorum_db_leaves_without_checksums"], values["kvorum_db_damaged"]) == (0, 0)
        assert values["kvorum_db_last_scrub_timestamp_seconds"] > 0
        assert await member.server.api.hash_database() == before
        damage(member)
    with BoltFile.open(database_of(member)) as file:
        assert len(file.check()) == 1


@pytest.mark.parametrize("reason", ["quota", "alarm", "view"])
async def test_scrub_writes_nothing_without_room(tmp_path, reason):
    async with without_checksums(tmp_path) as member:
        state, own = member.server.state, member.server.maintenance.scrubber
        await committed(member)
        before = state.backend.unchecked_leaves
        if reason == "quota":
            own._quota_bytes = state.backend.size() + 4096
        elif reason == "alarm":
            state.alarms.activate((1, NOSPACE))
        view = state.backend.open_view()
        if reason != "view":
            view.release()
        assert (await scrub(member))["kvorum_db_leaves_without_checksums"] == before
        view.release()


async def test_slow_disk_turns_reads_into_steps_with_the_same_result(tmp_path, monkeypatch):
    request = RangeRequest(key=b"k", range_end=b"l", serializable=True)
    async with filled(tmp_path) as (member, _):
        api = member.server.api
        expected, hashed = api.range(request), await api.hash_kv(0)
        assert isinstance(expected, bytes)
        monkeypatch.setattr(clock, "READ_STEP_S", 0)
        read = api.range(request)
        assert isinstance(read, LongRead)
        with await read.start() as response:
            assert len(response.parts) > len(KEYS)
            assert bytes(response) == expected
        assert await api.hash_kv(0) == hashed
        sink = Sink(member, key=b"k", range_end=b"l", start_revision=1)
        await async_wait_until(lambda: b"".join(sink.messages).count(b"balance") == len(KEYS))
        assert len(sink.messages) > len(KEYS) // 2


@pytest.mark.pure
async def test_list_that_meets_damage_while_it_is_sent_fails_and_the_next_names_it(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(long_reads, "READ_AHEAD_BYTES", 0)
    monkeypatch.setattr(requests, "KEYS_AT_ONCE_MAX", 2)
    async with filled(tmp_path) as (member, client):
        everything = RangeRequest(key=b"k", range_end=b"m", serializable=True)
        damage(member)
        with await member.server.api.range(everything).start("client", streamed=True) as response:
            assert not response.parts[1]
            with pytest.raises(CorruptionError):
                bytes(response)
        with pytest.raises(DatabaseDamagedError):
            await client.kv.get(b"k", range_end=b"m")
