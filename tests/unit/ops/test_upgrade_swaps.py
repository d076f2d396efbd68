"""The export of a rollback, while a supervisor keeps starting stock etcd."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from kvorum.ops.upgrade.process_lookup import Directories
from kvorum.ops.upgrade.swaps import BinarySwap
from kvorum.storage.bbolt import is_bolt
from tests.unit.server.members import put, rows, running


@pytest.mark.parametrize("renames_before", [0, 1])
async def test_export_is_repeated_if_stock_deletes_its_temporary_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, renames_before: int
) -> None:
    async with running(tmp_path) as server:
        await put(server, b"key", b"value")
        expected = rows(server)
    snap, starts, renames = tmp_path / "member" / "snap", [], []

    def beside_stock(rename):
        def renamed(*paths):
            if len(renames) == renames_before:
                for path in (*snap.glob("tmp*"), *snap.glob("db.tmp*")):
                    path.unlink()
            renames.append(paths)
            return rename(*paths)

        return renamed

    swap = BinarySwap("", lambda: None, lambda: starts.append(is_bolt(snap / "db")))
    repair = swap.with_export(Directories(tmp_path, tmp_path / "member" / "wal")).repair
    with monkeypatch.context() as patch:
        for name in ("rename", "replace"):
            patch.setattr(os, name, beside_stock(getattr(os, name)))
        for _ in range(3):
            repair()
    assert starts == [True]
    async with running(tmp_path) as server:
        assert rows(server) == expected
