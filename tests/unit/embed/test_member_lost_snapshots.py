"""A member whose `*.snap` files are gone, after its first WAL segment has been purged."""

import os
from dataclasses import replace

import pytest

from kvorum.datadir.raft_state import read_raft_state
from kvorum.datadir.stock_membership import read_v2_data
from kvorum.datadir.verify import verify_data_dir
from kvorum.embed import Member
from kvorum.errors import CorruptionError
from kvorum.wal import SnapshotFiles, Wal, valid_snapshot_entries
from kvorum.wal.segments import list_segments
from tests.support.server.members import put
from tests.support.waiting import async_wait_until
from tests.unit.embed.test_member import config_of


async def without_snapshots(data, version, lose):
    config = config_of(data, unsafe_no_fsync=True, emulated_version=version, snapshot_count=5)
    async with Member(config) as member:
        await async_wait_until(lambda: member.server.state.cluster.version)
        await put(member.server, b"first")
    with open_wal(config) as wal:
        wal._cut()
    async with Member(config) as member:
        for number in range(12):
            await put(member.server, b"k%d" % number)
        first_index = list_segments(config.wal_path)[1].first_index
        indexes = SnapshotFiles(config.snap_path).indexes
        await async_wait_until(lambda: max(indexes(), default=0) > first_index)
    list_segments(config.wal_path)[0].path.unlink()
    for path in config.snap_path.glob("*.snap"):
        lose(path)
    return config


def open_wal(config):
    return Wal.open(config.wal_path, valid_snapshot_entries(config.wal_path)[-1])[0]


@pytest.mark.parametrize(
    "lose", [os.unlink, lambda path: os.truncate(path, 0)], ids=["gone", "empty"]
)
async def test_record_in_the_wal_is_enough_from_3_6_on(tmp_path, lose):
    config = await without_snapshots(tmp_path, "3.7", lose)
    assert verify_data_dir(tmp_path) == []
    assert len(read_raft_state(tmp_path).members) == 1
    assert not read_v2_data(config.snap_path, config.wal_path).keys()
    async with Member(config) as member:
        assert len(member.server.state.store.index.live) == 13
        await put(member.server, b"later")


async def test_file_that_stock_3_6_needs_is_written_again(tmp_path):
    config = await without_snapshots(tmp_path, "3.6", os.unlink)
    async with Member(replace(config, snapshot_count=10_000)):
        await async_wait_until(SnapshotFiles(config.snap_path).indexes)


async def test_older_directory_is_refused(tmp_path):
    config = await without_snapshots(tmp_path, "3.5", os.unlink)
    assert verify_data_dir(tmp_path)
    with pytest.raises(CorruptionError):
        await Member(config).start()
