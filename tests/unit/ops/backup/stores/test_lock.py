import asyncio
from itertools import count
from pathlib import Path

import pytest

from kvorum.errors import ConfigError
from kvorum.ops.backup.stores import lock as lock_module
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.lock import StoreLock
from kvorum.ops.backup.stores.remote import RemoteStore
from kvorum.ops.backup.stores.store import DirectoryStore, Store
from kvorum.ops.operation.errors import RefusedError
from kvorum.storage.dirlock import FileLock


@pytest.fixture(autouse=True)
def no_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("HEARTBEAT_S", "LOCK_WAIT_S"):
        monkeypatch.setattr(lock_module, name, 0)


class FullStore(RemoteStore):
    def put(self, name: str, source: Path) -> None:
        raise StoreError("the bucket is full")


async def test_free_lock_allows_retention_on_a_full_store_but_not_a_missing_one(
    tmp_path: Path,
) -> None:
    full, missing, lines = FullStore(f"local://{tmp_path}"), DirectoryStore(tmp_path / "no"), []
    lock = StoreLock(full, full, lines.append)
    for _ in range(2):
        await lock.renew("a")
    assert lines == ["warning: a second service would not see the lock: the bucket is full"]
    with pytest.raises(StoreError):
        await StoreLock(missing, missing, print).renew("a")


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize(
    ("holder", "contender", "is_refused"),
    [
        (("a", ""), ("a", ""), True),
        (("a", ""), ("ab", ""), False),
        (("a", "one"), ("a", "one"), True),
        (("a", "one"), ("a", "two"), False),
        (("a", "one"), ("a", ""), True),
        (("a", ""), ("a", "one"), True),
    ],
)
async def test_locks_conflict_only_if_they_cover_the_same_backups(
    holder: tuple[str, str],
    contender: tuple[str, str],
    is_refused: bool,
    is_remote: bool,
    tmp_path: Path,
) -> None:
    """Each is a cluster ID, and its primary store if that is not this one."""
    store: Store = RemoteStore(f"local://{tmp_path}") if is_remote else DirectoryStore(tmp_path)
    first, second = (
        StoreLock(store, DirectoryStore(tmp_path / primary) if primary else store, print)
        for _, primary in (holder, contender)
    )
    await first.renew(holder[0])
    attempt = asyncio.create_task(second.renew(contender[0]))
    while not attempt.done():
        await first.renew(holder[0])
    assert isinstance(attempt.exception(), RefusedError if is_refused else type(None))
    for lock in (second, first):
        await lock.release()
    assert store.names() == []


async def test_directory_lock_and_that_of_earlier_releases_exclude_each_other(
    tmp_path: Path,
) -> None:
    store, old = DirectoryStore(tmp_path), FileLock(tmp_path / ".lock", wait_s=0)
    lock = StoreLock(store, store, print)
    with pytest.raises(RefusedError):
        await lock.renew("a")
    old.release()
    await lock.renew("a")
    with pytest.raises(ConfigError):
        FileLock(tmp_path / ".lock", wait_s=0)
    await lock.release()


async def test_remote_lock_of_an_earlier_release_counts_until_it_stops_changing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = RemoteStore(f"local://{tmp_path}")
    (tmp_path / "owner").write_text("old-host 1 first")
    lock = StoreLock(store, store, lambda _: (tmp_path / "owner").write_text("old-host 1 second"))
    with pytest.raises(RefusedError, match="on old-host"):
        await lock.renew("a")
    monkeypatch.setattr(lock_module, "monotonic_s", count(step=7).__next__)
    await lock.renew("a")
    assert store.names() == ["owner-a"]
    await lock.renew("restored")
    assert store.names() == ["owner-restored"]
