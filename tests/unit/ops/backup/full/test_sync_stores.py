import shutil
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from kvorum.ops.backup.catalog import recent
from kvorum.ops.backup.catalog.codec import Packer
from kvorum.ops.backup.catalog.layout import Backup, read_catalog
from kvorum.ops.backup.full.backup import BackupJob
from kvorum.ops.backup.full.retention import Retention, remove_expired
from kvorum.ops.backup.full.sync_stores import StoreSync
from kvorum.ops.backup.stores.errors import MANIFEST
from kvorum.ops.backup.stores.store import DirectoryStore
from tests.support.ops.backup.large_store import fill_store
from tests.support.seeds import seeds
from tests.unit.ops.backup.full.test_retention import HOUR, NOW, directory, stored

OWNERS = [("1", "production"), ("1", "same flags"), ("2", "test")]


@pytest.fixture(autouse=True)
def _no_fsync(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.fsync", lambda _: None)


def new_store(path: Path) -> DirectoryStore:
    path.mkdir(parents=True)
    return DirectoryStore(path)


def sync_of(
    stores: list[DirectoryStore], rules: Retention, work_dir: Path, lines: list[str], encrypts: bool
) -> StoreSync:
    packer = Packer()
    packer.encrypts = encrypts
    return StoreSync(BackupJob(None, stores, packer, work_dir, lines.append, rules))


def write(store: DirectoryStore, name: str, owner: tuple[str, str], is_encrypted: bool) -> Backup:
    backup = stored(store.directory, name, owner[1], owner[0])
    if is_encrypted:
        (store.directory / name / backup.file).rename(store.directory / name / "full.db.zst.age")
        backup = replace(backup, file="full.db.zst.age")
        (store.directory / name / MANIFEST).write_bytes(backup.manifest())
    return backup


def content(store: DirectoryStore) -> dict[str, Backup]:
    return {backup.directory: backup for backup in read_catalog(store).backups}


@pytest.mark.slow
def test_sync_with_a_shared_store_copies_only_what_is_own_wanted_and_allowed(
    tmp_path: Path,
) -> None:
    for seed in seeds(3):
        random, shared = Random(seed), new_store(tmp_path / f"{seed}/shared")
        private = {owner: new_store(tmp_path / f"{seed}/{owner[1]}") for owner in OWNERS}
        removed: dict[DirectoryStore, set[str]] = {
            one: set() for one in (shared, *private.values())
        }
        for number in range(1, 25):
            owner, is_encrypted = random.choice(OWNERS), random.random() < 0.5
            stores, retention = [private[owner], shared], Retention(random.choice((0, 0, 1, 2)))
            reached = random.sample(stores, random.randint(1, 2))
            for store in reached:
                newest = write(store, directory(number, HOUR), owner, is_encrypted)
                gone = remove_expired(store, retention, newest, (), NOW, {owner})
                removed[store].update(gone)
            if random.random() < 0.3:
                continue  # a store is down
            before, lines = [content(store) for store in stores], list[str]()
            sync = sync_of(stores, retention, tmp_path, lines, is_encrypted)
            sync.run({owner})
            for store, had in zip(stores, before, strict=True):
                has = content(store)
                assert newest.directory in has, seed
                assert not removed[store] & has.keys(), seed
                for name in has.keys() - had.keys():
                    assert has[name].owner == owner, seed
                    assert has[name].file.endswith(".age") or not is_encrypted, seed
                    assert any(name in line and line.endswith(store.url) for line in lines), seed


def test_sync_replaces_a_snapshot_that_was_never_read_back(tmp_path: Path) -> None:
    stores, name = [new_store(tmp_path / one) for one in "ab"], directory(1, HOUR)
    backup, _ = (write(store, name, OWNERS[0], False) for store in stores)
    (tmp_path / "b" / name / MANIFEST).unlink()
    (tmp_path / "b" / name / backup.file).write_bytes(b"corrupt")
    sync_of(stores, Retention(), tmp_path, [], False).run({OWNERS[0]})
    assert (tmp_path / "b" / name / backup.file).read_bytes() == b"x"
    assert content(stores[1]) == content(stores[0])


def test_sync_completes_a_store_after_an_outage_longer_than_the_listed_chains(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recent, "FILES_MAX", 0)
    stores = [new_store(tmp_path / name) for name in ("primary", "secondary")]
    fill_store(stores[0].directory, 9, 2)
    for name in stores[0].names()[1:5]:
        shutil.copytree(tmp_path / "primary" / name, tmp_path / "secondary" / name)
    stores[1].remove(stores[1].names(name)[1])
    (tmp_path / "secondary" / stores[1].names()[0] / "removed-through-1-1").touch()
    sync_of(stores, Retention(), tmp_path, [], False).run([("c", "a")])
    assert read_catalog(stores[1]).backups == read_catalog(stores[0]).backups[1:]
