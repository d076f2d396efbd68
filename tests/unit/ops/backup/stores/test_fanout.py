from pathlib import Path
from threading import Event

import pytest

from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.fanout import run_on_stores
from kvorum.ops.backup.stores.store import DirectoryStore, Store


@pytest.fixture
def stores(tmp_path: Path) -> list[Store]:
    for name in ("one", "other"):
        (tmp_path / name).mkdir()
    return [DirectoryStore(tmp_path / "one"), DirectoryStore(tmp_path / "other")]


def test_hung_store_does_not_block_others(stores: list[Store]) -> None:
    released, ended, reported = Event(), Event(), list[str]()
    reached: list[Store] = []

    def work(store: Store) -> None:
        if store is stores[0] and not released.is_set():
            released.wait()
            ended.set()
        reached.append(store)

    for _ in range(2):
        run_on_stores(stores, work, reported.append, grace_s=0)
    assert reached == [stores[1]] * 2
    assert len(reported) == 2
    assert all(f"{stores[0].url} is not responding" in text for text in reported)
    released.set()
    assert ended.wait(60)


def test_error_is_raised_only_if_all_stores_fail(stores: list[Store]) -> None:
    reported: list[str] = []

    def fail(store: Store) -> None:
        if store in failing:
            raise StoreError(f"{store.url} is full")

    failing = stores[:1]
    run_on_stores(stores, fail, reported.append)
    assert reported == [f"{stores[0].url} is full"]
    failing = stores
    with pytest.raises(StoreError, match="is full"):
        run_on_stores(stores, fail, reported.append)
