"""The export of a rollback, while a supervisor keeps starting stock etcd."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from kvorum.ops.upgrade.export import Export
from kvorum.ops.upgrade.process_lookup import Directories, Process
from kvorum.storage.bbolt import is_bolt
from tests.network.namespace import why_not
from tests.unit.server.members import put, rows, running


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
        export.run()
    assert (is_bolt(snap / "db"), export.is_due()) == (True, False)
    async with running(tmp_path) as server:
        assert rows(server) == expected


@pytest.mark.integration
def test_directories_are_found_if_a_container_mounts_them_elsewhere(tmp_path: Path) -> None:
    if reason := why_not():
        pytest.skip(reason)
    script = """mkdir -p inside host/member/snap host/member/wal; mount --bind host inside
        exec 3>inside/member/snap/db 4>inside/member/wal/0.wal; echo; exec cat"""
    command, pipe = ["unshare", "--mount", "sh", "-ec", script], subprocess.PIPE
    with subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe) as member:
        assert member.stdout.readline()
        found = Process(Path(f"/proc/{member.pid}")).directories()
    assert found == Directories(tmp_path / "host", tmp_path / "host/member/wal")
