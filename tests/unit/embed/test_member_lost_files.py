"""An operator deletes, moves or replaces the files of a running member."""

import asyncio
import errno
import os
import shutil
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from kvorum.client import Client
from kvorum.datadir.status import snapshot_status
from kvorum.embed import Member
from kvorum.errors import KvorumError, StatusError, StoppedError
from kvorum.files import pinned
from kvorum.files.pinned import FilesLostError
from kvorum.logs.logger import Event, Logger
from kvorum.server.maintenance import file_monitor
from kvorum.storage.buckets import META
from tests.support.embed.clusters import cluster_of_three
from tests.support.server.members import NEVER_S, put, put_many
from tests.support.servers import http_request
from tests.support.small_disk import NO_MOUNT
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.embed.test_member import config_of, open_files_below, put_and_get

pytestmark = pytest.mark.usefixtures("forked_workers")
DATABASE = "member/snap/db"
Mistake = Callable[[Path, Path], object]


@pytest.fixture(autouse=True)
def no_monitor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_monitor, "CHECK_INTERVAL_S", NEVER_S)


@pytest.fixture
def fast_monitor(no_monitor: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_monitor, "CHECK_INTERVAL_S", 0.005)


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
async def other(tmp_path: Path) -> Path:
    """Another cluster's data directory."""
    async with member_at(tmp_path / "other") as member:
        await put(member.server, b"other")
    return tmp_path / "other"


def member_at(data: Path, log: Logger | None = None, **more: object) -> Member:
    return Member(config_of(data, unsafe_no_fsync=True, backend_batch_interval_s=0.01, **more), log)


def stamps(directory: Path) -> dict[Path, tuple[int, int, int]]:
    statuses = {path: path.stat() for path in directory.rglob("*")}
    return {path: (one.st_ino, one.st_size, one.st_ctime_ns) for path, one in statuses.items()}


def swap(data: Path, other: Path, part: str = "") -> None:
    (data / part).rename(data.with_name("moved"))
    (other / part).rename(data / part)


def delete_and_restore(data: Path, other: Path) -> None:
    shutil.rmtree(data)
    other.rename(data)


def replace_files(data: Path, other: Path) -> None:
    """Keep the directories, as `rsync --delete` does."""
    for path in list(data.glob("member/*/*")):
        path.unlink()
    for path in list(other.glob("member/*/*")):
        path.rename(data / path.relative_to(other))


async def wait_idle(member: Member) -> None:
    """Wait for the purge and the preallocation that follow a start."""
    trigger = member.server.snapshotter
    await async_wait_until(lambda: not trigger._needs_purge and trigger._wal._pipeline._ready)
    await put(member.server, b"idle")  # the WAL thread works in order


async def saved_revision(member: Member, path: Path) -> int:
    async with Client(member.client_urls) as client:
        path.write_bytes(b"".join([part.blob async for part in client.maintenance.snapshot()]))
    return snapshot_status(path).revision


async def test_moved_member_uses_only_its_own_files(data: Path, other: Path) -> None:
    moved = data.with_name("moved")
    options = {"snapshot_count": 2, "max_wals": 1, "max_snapshots": 1}
    async with member_at(data, **options) as member:
        server = member.server
        await put_many(server, 5)
        own_hash = await server.api.hash_database()
        swap(data, other)
        before = stamps(data)
        assert await saved_revision(member, data.with_name("snapshot")) == 6
        assert await server.api.hash_database() == own_hash
        await server.maintenance.defragmenter.defragment()
        await server.maintenance.index_saver._save()
        server.installer._wal._segment_bytes = 1
        first = min(moved.glob("member/wal/*.wal"))

        async def is_purged() -> bool:
            await put(server, b"own")
            return not first.exists()

        await async_wait_until(is_purged)
        expected = server.state.store.hash_kv(0)
    assert stamps(data) == before
    assert not open_files_below(data.parent)
    async with member_at(moved) as member:
        assert member.server.state.store.hash_kv(0) == expected


@pytest.mark.parametrize(
    ("mistake", "has_proc"), [(delete_and_restore, True), (replace_files, True), (swap, False)]
)
async def test_member_without_its_files_touches_no_others(
    data: Path, other: Path, mistake: Mistake, has_proc: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not has_proc:
        monkeypatch.setattr(pinned, "DESCRIPTORS", os.devnull)
    async with member_at(data) as member:
        server = member.server
        await wait_idle(member)
        mistake(data, other)
        before = stamps(data)
        with pytest.raises(StatusError, match=f"{data}/member/.* was deleted, moved or"):
            await server.maintenance.defragmenter.defragment()
        await server.maintenance.index_saver._save()
        await put(server, b"own")
        server.snapshotter.want(leave_log=False)
        await async_wait_until(server.node.is_stopped)  # its WAL thread has failed
        server.state.backend.put(META, b"still", b"committed")
        assert await saved_revision(member, data.with_name("snapshot")) == 3
    assert stamps(data) == before


async def test_only_member_stays_if_a_new_wal_segment_finds_the_loss(data: Path) -> None:
    async with member_at(data) as member:
        await wait_idle(member)
        shutil.rmtree(data)
        member.server.installer._wal._segment_bytes = 1
        with pytest.raises(StoppedError):
            await put(member.server, b"lost")
        assert await saved_revision(member, data.with_name("snapshot")) == 2
        assert (member.server.failed.done(), member.server.node.disk.waited_s()) == (False, 0)


@pytest.mark.usefixtures("fast_monitor")
@pytest.mark.parametrize("pattern", ["data", f"data/{DATABASE}", "link", "wal", "wal/*.wal"])
async def test_only_member_without_a_path_gives_a_snapshot_but_takes_no_write(
    tmp_path: Path, data: Path, pattern: str
) -> None:
    events: list[Event] = []
    (tmp_path / "wal").mkdir()
    (tmp_path / "link").symlink_to("wal")
    options = {"wal_dir": tmp_path / "link"}
    async with member_at(data, Logger(events.append), **options) as member:
        await wait_idle(member)
        next(tmp_path.glob(pattern)).rename(tmp_path / "moved")
        await async_wait_until(member.server.node.is_stopped)
        with pytest.raises(StoppedError):
            await put(member.server, b"lost")
        assert await saved_revision(member, tmp_path / "snapshot") == 2
        failed = member.server.failed
        assert not failed.done()
    with pytest.raises(FilesLostError, match=r"only member .* starts empty"):
        failed.result()
    messages = [event.message for event in events]
    assert messages.count("the member has lost its files") == 1


@pytest.mark.usefixtures("fast_monitor")
async def test_only_member_without_its_files_is_live_but_not_ready(data: Path) -> None:
    async with member_at(data) as member:
        target = member.client_urls[0].removeprefix("http://")

        def statuses() -> list[int]:
            paths = "/health", "/readyz", "/health?serializable=true", "/livez"
            return [http_request(target, path).status for path in paths]

        assert await asyncio.to_thread(statuses) == [200] * 4
        await wait_idle(member)
        data.rename(data.with_name("moved"))
        await async_wait_until(member.server.node.is_stopped)
        assert await asyncio.to_thread(statuses) == [503, 503, 200, 200]
        assert not member.server.api.is_serving()


@pytest.mark.slow
@pytest.mark.usefixtures("fast_monitor")
async def test_member_with_peers_fails_without_its_files(tmp_path: Path) -> None:
    async with cluster_of_three(tmp_path) as (_, follower, _):
        follower.config.data_path.rename(tmp_path / "moved")
        with pytest.raises(FilesLostError):
            await asyncio.wait_for(follower.wait_failed(), TIMEOUT_S)


@pytest.mark.parametrize("directory", ["new", "own"])
async def test_refused_rename_names_the_file_system(
    data: Path, monkeypatch: pytest.MonkeyPatch, directory: str
) -> None:
    def replace_as_on_smb(source, target, replace=os.replace):
        if Path(target).name == "db":
            raise PermissionError(errno.EACCES, "Permission denied", os.fspath(source))
        replace(source, target)

    if directory != "new":
        async with member_at(data):
            pass
    monkeypatch.setattr(os, "replace", replace_as_on_smb)
    with pytest.raises((OSError, KvorumError), match=r"file system .* SMB"):
        async with member_at(data) as member:
            await member.server.api.defragment()


async def test_link_and_chdir_are_no_loss(
    tmp_path: Path, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    async with member_at(Path("data")) as member:
        await wait_idle(member)
        data.symlink_to(data.rename(tmp_path / "moved"))
        monkeypatch.chdir(data / "member")
        await member.server.maintenance.defragmenter.defragment()
        assert not await member.server.maintenance.file_monitor.check()


@pytest.mark.integration
@pytest.mark.parametrize("part", ["", "member/snap"])
async def test_bind_mount_is_a_loss_only_with_other_files(
    data: Path, other: Path, part: str
) -> None:
    async with member_at(data) as member:
        await put_many(member.server, 5)
        for source in (data, other):
            if subprocess.call(["mount", "--bind", source / part, data / part]):  # noqa: ASYNC221
                pytest.skip(NO_MOUNT)
            try:
                assert await saved_revision(member, data.with_name("snapshot")) == 6
                assert await member.server.maintenance.file_monitor.check() == (source is other)
            finally:
                subprocess.check_call(["umount", "--lazy", data / part])  # noqa: ASYNC221


@pytest.mark.usefixtures("fast_monitor")
async def test_stalled_check_blocks_no_request(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stalled, resumed, stat = threading.Event(), threading.Event(), os.stat

    def stalling(path: Path, **options: object) -> os.stat_result:
        if path == data / "member/wal":
            stalled.set()
            assert resumed.wait(TIMEOUT_S)
        return stat(path, **options)

    async with member_at(data) as member:
        monkeypatch.setattr(os, "stat", stalling)
        await async_wait_until(stalled.is_set)
        assert await put_and_get(member) == b"1"
        resumed.set()
        assert not await member.server.maintenance.file_monitor.check()


@pytest.mark.slow
async def test_moved_leader_sends_its_own_database(tmp_path: Path, other: Path) -> None:
    options = {"snapshot_count": 5, "snapshot_catchup_entries": 1}
    async with cluster_of_three(tmp_path, **options) as (leader, follower, _):
        await follower.stop()
        await put_many(leader.server, 30)
        await async_wait_until(lambda: leader.server.snapshotter._storage.first_index() > 20)
        swap(leader.config.data_path, other)
        await asyncio.wait_for(follower.start(), TIMEOUT_S)
        assert follower.server.state.store.hash_kv(0) == leader.server.state.store.hash_kv(0)
        assert not await follower.server.maintenance.file_monitor.check()
