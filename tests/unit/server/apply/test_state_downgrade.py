"""Stock up to 3.5 reads the cluster version from the Raft snapshot, so a downgrade needs one."""

from pathlib import Path

import pytest

from kvorum.cluster import v2store
from kvorum.datadir.migrate import prepare_for_stock
from kvorum.logs.logger import NO_LOG
from kvorum.proto import entries
from kvorum.proto.membership_pb2 import ClusterVersionSetRequest, DowngradeInfoSetRequest
from kvorum.proto.versions import Version
from kvorum.server.server import EtcdServer
from kvorum.wal import SnapshotFiles
from tests.support.server.members import NEVER_S, crashed_copy, running
from tests.support.waiting import async_wait_until

OLDER = Version(3, 5)


async def downgrade(server: EtcdServer) -> None:
    state = server.state
    await async_wait_until(lambda: state.cluster.version)
    await state.propose(
        entries.DOWNGRADE_INFO_SET, DowngradeInfoSetRequest(enabled=True, ver=str(OLDER))
    )
    await state.propose(entries.CLUSTER_VERSION_SET, ClusterVersionSetRequest(ver=str(OLDER)))


def snapshot_version(data: Path) -> Version | None:
    snapshot = SnapshotFiles(data / "member/snap").read_newest()
    return snapshot and v2store.decode(snapshot.data).version


async def test_stop_waits_for_the_snapshot(tmp_path: Path) -> None:
    async with running(tmp_path, backend_batch_interval_s=NEVER_S) as server:
        await downgrade(server)
        assert snapshot_version(tmp_path) is None
        await server.leave()
    assert snapshot_version(tmp_path) == OLDER


@pytest.fixture
async def crashed(tmp_path: Path) -> Path:
    async with running(tmp_path / "data", backend_batch_interval_s=NEVER_S) as server:
        await downgrade(server)
        server.state.backend.commit()
        copy = crashed_copy(tmp_path / "data", tmp_path / "crashed")
    assert snapshot_version(copy) is None
    return copy


async def test_start_after_a_crash_takes_the_snapshot(crashed: Path) -> None:
    async with running(crashed):
        await async_wait_until(lambda: list(crashed.glob("member/snap/0*.snap")))
    assert snapshot_version(crashed) == OLDER


async def test_offline_migration_after_a_crash_takes_the_snapshot(crashed: Path) -> None:
    prepare_for_stock(crashed, crashed / "member/wal", None, force=False, log=NO_LOG)
    assert snapshot_version(crashed) == OLDER
