"""A leader's snapshot on its way to being the state, and what a crash there leaves."""

import asyncio
import json
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvorum.auth.logouts import Logouts
from kvorum.cluster import v2store
from kvorum.cluster.member import Member
from kvorum.errors import CorruptionError
from kvorum.logs.logger import NO_LOG
from kvorum.mvcc.revision import row_key
from kvorum.proto.auth_pb2 import User
from kvorum.proto.raftpb import ConfState, Message, MessageType, Snapshot, SnapshotMetadata
from kvorum.proto.versions import Version
from kvorum.server.bootstrap import OpenedMember, open_member
from kvorum.server.server import EtcdServer
from kvorum.server.snapshots.sender import SnapshotSource
from kvorum.server.workers.snapshot import Format
from kvorum.storage.backend import Backend
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.buckets import (
    AUTH,
    AUTH_ENABLED,
    AUTH_USERS,
    BUCKETS,
    CONSISTENT_INDEX,
    KEY,
    META,
    SCHEDULED_COMPACT_REV,
    TERM,
    decode_u64,
)
from tests.support.seeds import SEED
from tests.support.server.members import (
    NEVER_S,
    PLAN,
    crashed_copy,
    founding,
    options_of,
    put_many,
    put_nowait,
    rows,
    running,
)
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.usefixtures("forked_workers")

LEADER = Member(id=0xBEEF, peer_urls=("http://127.0.0.1:1",), name="leader")
AHEAD = 1000
# A database of such a member does not name its format, and its rows of members are not to be
# trusted.
OLD: dict[str, Any] = {"emulated_version": "3.5", "backend_batch_interval_s": NEVER_S}


def snapshot_of(server: EtcdServer) -> Snapshot:
    """What a leader says that is far ahead, and whose cluster has one member more."""
    own = PLAN.members[0]
    return Snapshot(
        v2store.encode([own, LEADER], [], Version(3, 5, 0)),
        SnapshotMetadata(
            ConfState(voters=sorted([own.id, LEADER.id])),
            server.state.applied.index + AHEAD,
            server.node.raw.term + 1,
        ),
    )


async def download(source: SnapshotSource, path: Path) -> None:
    try:
        with path.open("wb") as file:
            while piece := await source.read():
                file.write(piece)
    finally:
        await source.close()


async def receive(
    server: EtcdServer, snapshot: Snapshot, source: SnapshotSource | None = None
) -> None:
    """Have the member take its own database, or an earlier state of it, as that of a leader."""
    path = server.installer.directory / "tmp-received"
    if source is None:
        source = await server.snapshot_sources.open(form=Format.BBOLT)
    await download(source, path)
    message = Message(
        MessageType.SNAP,
        server.member_id,
        LEADER.id,
        snapshot.metadata.term,
        snapshot=snapshot,
    )
    await server.raft_api.receive_snapshot(message, str(path))
    await async_wait_until(lambda: server.state.applied.index == snapshot.metadata.index)


def reopened(folder: Path) -> OpenedMember:
    return open_member(options_of(folder, emulated_version="3.5"), founding, NO_LOG)


def stored(opened: OpenedMember, name: bytes) -> int:
    return decode_u64(opened.backend.get(META, name) or bytes(8))


@pytest.fixture
async def server(tmp_path: Path):
    async with running(tmp_path / "data", **OLD) as server:
        await put_many(server, 20)
        yield server


async def test_received_snapshot_shows_in_metrics(server: EtcdServer) -> None:
    def is_applying() -> bool:
        return server.api.metrics()["etcd_server_snapshot_apply_in_progress_total"] == 1

    receiving = asyncio.ensure_future(receive(server, snapshot_of(server)))
    while not is_applying():
        assert not receiving.done()
        await asyncio.sleep(0)
    await receiving
    assert not is_applying()
    for name in ("fsync", "save_total"):
        assert sum(server.api.metrics()[f"etcd_snap_db_{name}_duration_seconds"].counts) == 1


async def test_restart_works_after_crash_following_install(tmp_path: Path) -> None:
    """Nothing was applied behind it that would have made the database say its index."""
    async with running(tmp_path / "data", **OLD) as server:
        await put_many(server, 20)
        before = rows(server)
        snapshot = snapshot_of(server)
        await receive(server, snapshot)
        assert rows(server) == before
        crashed = crashed_copy(tmp_path / "data", tmp_path / "crashed")
    with closing(reopened(crashed)) as opened:
        assert opened.applied_index == opened.snapshot_index == snapshot.metadata.index
        assert stored(opened, CONSISTENT_INDEX) == snapshot.metadata.index
        assert stored(opened, TERM) == snapshot.metadata.term
        assert [one.id for one in opened.cluster.members()] == snapshot.metadata.conf_state.voters


@pytest.mark.pure
async def test_installed_database_matches_snapshot_metadata(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Killed in the moment when the file has its name."""
    replace = Backend.replace

    def replace_and_copy(backend: Backend, engine: Engine) -> None:
        replace(backend, engine)
        crashed_copy(tmp_path / "data", tmp_path / "crashed")

    monkeypatch.setattr(Backend, "replace", replace_and_copy)
    async with running(tmp_path / "data", **OLD) as server:
        await put_many(server, 20)
        snapshot = snapshot_of(server)
        await receive(server, snapshot)
    with closing(reopened(tmp_path / "crashed")) as opened:
        assert opened.applied_index == snapshot.metadata.index
        assert [one.id for one in opened.cluster.members()] == snapshot.metadata.conf_state.voters
        assert (
            sorted(opened.storage.initial_state()[1].voters) == snapshot.metadata.conf_state.voters
        )


async def test_install_restores_auth(server: EtcdServer) -> None:
    """It was enabled while this member was away, and its log has no word of it."""
    server.state.backend.put(AUTH, AUTH_ENABLED, b"\1")
    source = await server.snapshot_sources.open(form=Format.BBOLT)
    server.state.backend.delete(AUTH, AUTH_ENABLED)
    assert not server.state.auth.enabled
    await receive(server, snapshot_of(server), source)
    assert server.state.auth.enabled


async def test_invalidated_jwts_of_a_snapshot_survive_a_crash(tmp_path: Path) -> None:
    with Backend.open(tmp_path / "leader", fsync=False) as backend:
        leaders = Logouts(backend)
        leaders.add(b"ann", 9)
    async with running(tmp_path / "data", **OLD) as server:
        snapshot = snapshot_of(server)
        snapshot.data = leaders.add_to(snapshot.data)
        await receive(server, snapshot)
        assert server.state.auth.logouts.covers(b"ann", 8)
        crashed = crashed_copy(tmp_path / "data", tmp_path / "crashed")
    server = EtcdServer(options_of(crashed, emulated_version="3.5"), reopened(crashed), NO_LOG)
    logouts = server.state.auth.logouts
    await server.stop()
    assert (logouts.covers(b"ann", 8), logouts.covers(b"ann", 9)) == (True, False)


async def test_snapshot_for_a_member_has_the_invalidated_jwts(server: EtcdServer) -> None:
    server.state.auth.logouts.add(b"ann", 9)
    message = Message(MessageType.SNAP, to=2, from_=server.member_id, snapshot=Snapshot())
    async with server.raft_api.snapshot_bytes(message) as database:
        data = database.message.snapshot.data
    assert json.loads(data)["KvorumLogouts"] == {sha256(b"ann").hexdigest(): 9}
    assert v2store.decode(data).members.keys() == {server.member_id}


async def test_write_without_entry_keeps_snapshot_term(server: EtcdServer) -> None:
    """A compaction's step, for one. A leader tells this term to whom it sends the database."""
    snapshot = snapshot_of(server)
    await receive(server, snapshot)
    server.state.backend.put(META, b"x", b"")
    server.state.backend.commit()
    assert decode_u64(server.state.backend.get(META, TERM) or b"") == snapshot.metadata.term


async def test_install_releases_commit_waiters(server: EtcdServer) -> None:
    snapshot = snapshot_of(server)
    await put_many(server, 20)
    awaited = server.state.backend.expedite()
    assert server.state.backend.settled_count < awaited
    await receive(server, snapshot)
    assert server.state.backend.settled_count >= awaited


async def test_uncommitted_snapshot_is_ignored_later(tmp_path: Path) -> None:
    """A member is killed after it has saved a snapshot, but before its WAL calls that committed.

    After the restart, it catches up by Raft entries instead. It is killed again when its WAL has
    passed the snapshot's index, but its database has not. The next start must replay those
    entries, although the old snapshot now looks committed.
    """
    async with running(tmp_path / "data", **OLD) as server:
        await put_many(server, 20)
        snapshot = snapshot_of(server)
        metadata = snapshot.metadata
        metadata.index = server.state.applied.index + 10
        server.installer.save(snapshot)
        assert server._disk._wal.metrics.bytes_written
        (server.installer.directory / f"{metadata.index:016x}.snap.db").touch()
    async with running(tmp_path / "data", **OLD) as server:
        assert not list(server.installer.directory.glob("*.snap.db*"))
        assert server.state.applied.index < metadata.index
        await put_many(server, 20)
        server.node.flush_state()
        before = rows(server)
        await async_wait_until(lambda: not server._disk._jobs_in_flight)
        crashed = crashed_copy(tmp_path / "data", tmp_path / "crashed")
    async with running(crashed, **OLD) as server:
        assert server.state.applied.index > metadata.index
        assert rows(server) == before


async def test_index_is_built_before_install(
    server: EtcdServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reading all of them takes seconds, and nothing else is done in the turn that replaces."""
    before, old = rows(server), server.state.store.index

    def read(*_: object) -> None:
        raise AssertionError("the keys are read while everybody waits")

    monkeypatch.setattr("kvorum.mvcc.store.build_index", read)
    await receive(server, snapshot_of(server))
    assert server.state.store.index is not old
    assert rows(server) == before
    await async_wait_until(lambda: not old.records)


async def test_corrupt_database_is_rejected(server: EtcdServer, tmp_path: Path) -> None:
    before, folder = rows(server), tmp_path / "data" / "member" / "snap"
    received = folder / "tmp-received"
    received.write_bytes(b"this is no database" * 1000)
    with pytest.raises(CorruptionError, match="not a bbolt file"):
        await server.installer.take(received, snapshot_of(server))
    assert {path.name for path in folder.iterdir()} == {"db", "tmp-received"}
    assert rows(server) == before


async def test_install_resumes_compaction_of_leader(server: EtcdServer) -> None:
    await put_many(server, 20)
    before, newest = rows(server), server.state.store.revision
    server.state.backend.put(META, SCHEDULED_COMPACT_REV, row_key(newest))
    await receive(server, snapshot_of(server))
    assert server.state.store.compact_revision == newest
    await async_wait_until(lambda: not server.state.store.compactions)
    assert len(server.state.backend.range(KEY, b"", None)) == 20
    assert rows(server) == before


def all_rows(backend: Backend) -> dict[bytes, list[tuple[bytes, bytes]]]:
    return {one.name: backend.range(one, b"", None) for one in BUCKETS if one is not META}


@pytest.mark.slow
async def test_snapshot_excludes_later_writes(tmp_path: Path) -> None:
    rng, folder = Random(SEED), tmp_path / "data"
    async with running(folder) as server:
        backend = server.state.backend

        async def write() -> None:
            for _ in range(8):
                sizes = rng.choices([0, 100, 2000, 2100, 5000, 70_000], k=30)
                await asyncio.gather(
                    *(
                        put_nowait(server, b"%d" % rng.randrange(99), rng.randbytes(size))
                        for size in sizes
                    )
                )
                backend.commit()

        await write()
        name = b"u" * rng.randrange(600, 2000)
        backend.put(AUTH_USERS, name, User(name=name).SerializeToString())
        backend.set_stamp(b"the sender's")
        expected, keys = all_rows(backend), rows(server)
        source = await server.snapshot_sources.open(form=Format.BBOLT)
        await write()  # the worker waits for its reader
        await receive(server, snapshot_of(server), source)
        assert (all_rows(backend), rows(server)) == (expected, keys)
        assert backend.stamp == b""


async def test_database_with_any_page_lost_is_rejected(tmp_path: Path) -> None:
    rng, folder = Random(SEED), tmp_path / "data" / "member" / "snap"
    async with running(tmp_path / "data") as server:
        await put_many(server, 500)
        await download(await server.snapshot_sources.open(form=Format.BBOLT), tmp_path / "whole")
        whole = (tmp_path / "whole").read_bytes()
        for at in range(2 * 4096, len(whole), 4096):
            overwritten = whole[:at] + rng.randbytes(4096) + whole[at + 4096 :]
            for damaged in (overwritten, whole[: at + rng.randrange(4096)]):
                (folder / "tmp-received").write_bytes(damaged)
                with pytest.raises(CorruptionError):
                    await server.installer.take(folder / "tmp-received", snapshot_of(server))
                assert {path.name for path in folder.iterdir()} == {"db", "tmp-received"}
