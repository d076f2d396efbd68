"""The export of a rollback, while a supervisor keeps starting stock etcd."""

from __future__ import annotations

import asyncio
import os
import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvorum.datadir import bolt_file
from kvorum.errors import ConfigError
from kvorum.ops.errors import OperationError
from kvorum.ops.implementation import STOCK
from kvorum.ops.upgrade.export import Export
from kvorum.ops.upgrade.migration import check_export, conversion_needs
from kvorum.ops.upgrade.process_lookup import Directories, Process
from kvorum.proto.versions import NEWEST_STOCK, Version
from kvorum.storage.bbolt import is_bolt
from kvorum.storage.lmdb_file import LmdbFile
from tests.support.exhaustion import no_file_above
from tests.support.network.namespace import why_not
from tests.support.server.members import put, rows, running


@pytest.mark.parametrize("renames_before", [0, 1])
async def test_export_is_repeated_if_stock_deletes_its_temporary_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, renames_before: int
) -> None:
    async with running(tmp_path) as server:
        await put(server, b"key", b"value")
        expected = rows(server)
    snap, renames = tmp_path / "member" / "snap", []

    def beside_stock(rename):
        def renamed(*paths):
            if len(renames) == renames_before:
                for path in (*snap.glob("tmp*"), *snap.glob("db.tmp*")):
                    path.unlink()
            renames.append(paths)
            return rename(*paths)

        return renamed

    export = Export(Directories(tmp_path, tmp_path / "member" / "wal"), "")
    with monkeypatch.context() as patch:
        for name in ("rename", "replace"):
            patch.setattr(os, name, beside_stock(getattr(os, name)))
        export.run(NEWEST_STOCK)
    assert (is_bolt(snap / "db"), export.is_due()) == (True, False)
    async with running(tmp_path) as server:
        assert rows(server) == expected


async def test_export_does_not_downgrade_an_only_member(tmp_path: Path) -> None:
    async with running(tmp_path, emulated_version="3.6") as server:
        await put(server, b"key", b"value")
    export = Export(Directories(tmp_path, tmp_path / "member" / "wal"), "")
    before = (database := tmp_path / "member" / "snap" / "db").read_bytes()
    with pytest.raises(OperationError, match=r"cluster version is 3\.6, so etcd 3\.5 would not"):
        export.run(Version(3, 5))
    assert database.read_bytes() == before


@pytest.mark.integration
@pytest.mark.parametrize(
    ("setup", "is_refused"),
    [("true", False), ("mount -t tmpfs none 'in side'", True)],
)
def test_way_back_needs_the_directories_that_a_container_mounts_elsewhere(
    tmp_path: Path, setup: str, is_refused: bool
) -> None:
    if reason := why_not():
        pytest.skip(reason)
    script = f"""mkdir 'in side' 'on host'; mount --bind 'on host' 'in side'; {setup}
        cd 'in side'; mkdir -p member/snap member/wal
        exec 3>member/snap/db 4>member/wal/0.wal; echo; exec cat"""
    command, pipe = ["unshare", "--mount", "sh", "-ec", script], subprocess.PIPE
    with subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe) as member:
        assert member.stdout.readline()
        process, host = Process(Path(f"/proc/{member.pid}")), tmp_path / "on host"
        assert any(finding.blocks for finding in check_export("m1", process)) == is_refused
        assert is_refused or process.directories() == Directories(host, host / "member/wal")


async def test_space_that_is_asked_for_holds_the_largest_export(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("kvorum.ops.upgrade.migration.DISK_SPACE_BYTES_MIN", 0)
    async with running(tmp_path) as server:
        await asyncio.gather(*(put(server, b"%d" % n, bytes(2_050)) for n in range(2_000)))
    database = tmp_path / "member/snap/db"
    with LmdbFile.open(database) as source:
        export_bytes = bolt_file.write_temp_bolt(source, {}, None).stat().st_size
        assert export_bytes > 1.5 * source.size_bytes
        member = Mock(status=Mock(dbSize=source.size_bytes))
        with no_file_above(export_bytes // 2), pytest.raises(ConfigError) as refused:
            bolt_file.write_temp_bolt(source, {}, None)
    process = Mock(directories=lambda: None, written=lambda _: [database])
    (need,) = conversion_needs(member, process, Mock(implementation=STOCK))
    assert need.size_bytes >= export_bytes
    assert f"{need.size_bytes} bytes are needed" in str(refused.value)
