"""Raft messages and snapshots that arrive at a running member."""

import asyncio
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvorum.proto.raftpb import Message, MessageType
from kvorum.server.interfaces.peers import WrongTargetError
from kvorum.server.replication.wal_thread import WalJob
from kvorum.server.server import EtcdServer
from kvorum.server.workers.snapshot import Format
from tests.support.server.members import DEADLINE_S, crashed_copy, put, rows, running
from tests.support.waiting import async_wait_until
from tests.unit.server.snapshots.test_receiver import LEADER, OLD, download, reopened, snapshot_of


async def test_message_for_another_member_id_is_rejected_without_effect(server: EtcdServer) -> None:
    """A member that was replaced at the same URL gets the heartbeats of its predecessor."""
    term = server.node.raw.term
    heartbeat = Message(
        MessageType.HEARTBEAT, server.member_id + 1, LEADER.id, term + 1, commit=1000
    )
    with pytest.raises(WrongTargetError):
        server.raft_api.process(heartbeat)
    assert server.node.raw.term == term
    await put(server, b"goes on")


async def test_second_snapshot_before_the_first_is_installed_ends_at_the_second(
    tmp_path: Path,
) -> None:
    folder = tmp_path / "data"
    async with running(folder, **OLD) as server:
        server.node.transport = SimpleNamespace(send=lambda _: None)
        transfers = []
        for key in (b"first", b"second"):
            await put(server, key)
            path = folder / "member" / "snap" / f"tmp-{len(transfers)}"
            snapshot = snapshot_of(server)
            await download(await server.snapshot_sources.open(form=Format.BBOLT), path)
            term = snapshot.metadata.term
            message = Message(
                MessageType.SNAP, server.member_id, LEADER.id, term, snapshot=snapshot
            )
            transfers.append((message, str(path)))
        expected = rows(server)
        await put(server, b"in neither")
        disk_is_free = threading.Event()

        server.node.disk.submit(WalJob(lambda: disk_is_free.wait(DEADLINE_S), lambda: None))
        for transfer in transfers:
            await server.raft_api.receive_snapshot(*transfer)
            await asyncio.sleep(0)
        assert len(server.node.snapshots_in_flight()) == 2
        disk_is_free.set()
        await async_wait_until(
            lambda: server.failed.done() or not server.node.snapshots_in_flight()
        )
        assert not server.failed.done(), server.failed.exception()
        assert server.state.applied.index == snapshot.metadata.index
        assert rows(server) == expected
        crashed = crashed_copy(folder, tmp_path / "crashed")
    opened = reopened(crashed)
    opened.close()
    assert opened.applied_index == snapshot.metadata.index
