from collections import Counter
from pathlib import Path
from typing import BinaryIO

import pytest

from kvorum.errors import CorruptionError
from kvorum.ops.backup.catalog.layout import read_catalog
from kvorum.ops.backup.service import mirror
from kvorum.ops.backup.stores.store import RemoteStore
from tests.unit.ops.backup.full.test_retention import HOUR, directory, stored


class CountingStore(RemoteStore):
    def __init__(self, path: Path) -> None:
        super().__init__(f"local://{path}")
        self.reads = Counter[str]()

    def open(self, name: str) -> BinaryIO:
        self.reads[name] += 1
        return super().open(name)


def test_mirror_reads_each_remote_file_once_a_day(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s, name = 0.0, directory(1, HOUR)
    monkeypatch.setattr(mirror, "monotonic_s", lambda: now_s)
    for path in (tmp_path / "a", tmp_path / "b"):
        path.mkdir()
        stored(path, name, reach=5)
    stores = [CountingStore(tmp_path / "a"), CountingStore(tmp_path / "b")]
    (backup,), copy = read_catalog(stores[0]).backups, mirror.ChainMirror(tmp_path / "mirror")
    stores[0].reads.clear()
    for now_s in range(0, 2 * 86_400, 3600):  # noqa: B007 - the clock reads it
        for store in stores:
            copy.update(store, backup)
    assert [list(store.reads.values()) for store in stores] == [[2, 2]] * 2
    (tmp_path / "b" / name / backup.file).write_bytes(b"corrupt")
    now_s += 3600
    with pytest.raises(CorruptionError):
        copy.update(stores[1], backup)
