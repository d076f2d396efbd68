from __future__ import annotations

from pathlib import Path

import pytest

from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.lock import StoreLock
from kvorum.ops.backup.stores.store import DirectoryStore, RemoteStore


class FullStore(RemoteStore):
    def put(self, name: str, source: Path) -> None:
        raise StoreError("the bucket is full")


async def test_free_lock_allows_retention_on_a_full_store_but_not_a_missing_one(
    tmp_path: Path,
) -> None:
    stores = FullStore(f"local://{tmp_path}"), DirectoryStore(tmp_path / "missing")
    locks = [StoreLock(store, tmp_path, print) for store in stores]
    for lock in locks:
        with pytest.raises(StoreError):
            await lock.renew()
    assert [lock.is_uncontested for lock in locks] == [True, False]
