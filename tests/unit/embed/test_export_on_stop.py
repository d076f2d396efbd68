"""Whose directory a stopped member leaves behind. Stock etcd starts on them in tests/interop."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from pathlib import Path

import pytest

from kvorum.cluster.versions import DowngradeError
from kvorum.embed import Member
from kvorum.errors import ConfigError
from kvorum.logs.logger import Event, Level, Logger
from kvorum.proto.versions import Version
from kvorum.storage.bbolt import is_bolt
from tests.support.servers import free_port
from tests.support.waiting import TIMEOUT_S, in_time
from tests.unit.embed.test_member import config_of, put_and_get


def is_stocks(data_dir: Path) -> bool:
    return is_bolt(data_dir / "member" / "snap" / "db")


async def test_restart_after_export_keeps_all_data(
    tmp_path: Path,
) -> None:
    wal_dir = tmp_path / "log"
    for key in (b"1", b"2"):
        config = config_of(tmp_path, wal_dir=wal_dir, format_on_stop="etcd")
        async with Member(config) as member:
            await put_and_get(member, key)
        assert is_stocks(tmp_path)
    async with Member(config_of(tmp_path, wal_dir=wal_dir)) as member:
        assert member.server.state.store.revision == 3
    assert not is_stocks(tmp_path)


async def test_stop_while_waiting_for_quorum_exports(
    tmp_path: Path,
) -> None:
    url, other = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    config = config_of(
        tmp_path,
        listen_peer_urls=(url,),
        initial_cluster=f"default={url},other={other}",
        format_on_stop="etcd",
    )
    waits = asyncio.Event()

    def note(event: Event) -> None:
        if event.message == "starting etcd server":
            waits.set()

    starting = asyncio.ensure_future(Member(config, Logger(note, Level.INFO)).start())
    await in_time(waits.wait(), TIMEOUT_S)
    starting.cancel()
    with suppress(asyncio.CancelledError):
        await starting
    assert is_stocks(tmp_path)


async def test_restart_as_lower_version_works_after_downgrade(
    tmp_path: Path,
) -> None:
    """At once: the cluster's version has not fallen yet."""
    async with Member(config_of(tmp_path)) as member:
        await member.server.membership.downgrading.enable("3.5")
        assert member.server.state.cluster.version == Version(3, 6)
    assert is_stocks(tmp_path)
    async with Member(config_of(tmp_path, emulated_version="3.5")) as member:
        await put_and_get(member)


async def test_failed_start_leaves_directory_unchanged(tmp_path: Path) -> None:
    async with Member(config_of(tmp_path)) as member:
        await put_and_get(member)
    with pytest.raises(DowngradeError):
        await Member(config_of(tmp_path, format_on_stop="etcd", emulated_version="3.4")).start()
    assert not is_stocks(tmp_path)


async def test_export_without_disk_space_keeps_format_and_logs_reason(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_room(*_: object, **__: object) -> None:
        raise ConfigError("no space left on device; nothing was changed")

    monkeypatch.setattr("kvorum.datadir.export_etcd.write_temp_bolt", no_room)
    events = []
    log = Logger(events.append, Level.INFO)
    async with Member(config_of(tmp_path, format_on_stop="etcd"), log) as member:
        await put_and_get(member)
    (event,) = (one for one in events if one.level is Level.WARN)
    assert event.message == (
        "failed to export the data directory; "
        "it stays in Kvorum's format, and stock etcd cannot start on it"
    )
    assert "no space left on device" in str(event.fields["error"])
    async with Member(config_of(tmp_path)) as member:
        assert member.server.state.store.revision == 2


async def test_export_extends_systemd_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would kill the process after TimeoutStopSec, 90 s, else."""
    address = tmp_path / "notify"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as daemon:
        daemon.bind(str(address))
        daemon.settimeout(TIMEOUT_S)
        monkeypatch.setenv("NOTIFY_SOCKET", str(address))
        async with Member(config_of(tmp_path / "data", format_on_stop="etcd")):
            pass
        name, _, value = daemon.recv(100).decode().partition("=")
    assert name == "EXTEND_TIMEOUT_USEC"
    assert int(value) >= 60_000_000


async def test_export_that_cannot_create_its_file_logs_the_real_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvorum.datadir.bolt_file.MIGRATING", "missing/db")
    events = []
    async with Member(
        config_of(tmp_path, format_on_stop="etcd"), Logger(events.append, Level.WARN)
    ):
        pass
    assert f"'{tmp_path}/member/snap/missing/db'" in str(events[-1].fields["error"])
