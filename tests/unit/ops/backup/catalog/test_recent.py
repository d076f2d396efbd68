"""Old chains are not listed, and every decision is as if they were."""

import pytest

from kvorum.cli.kvorum.backup_listing import catalog_text
from kvorum.errors import ConfigError
from kvorum.ops.backup.catalog import recent
from kvorum.ops.backup.catalog.layout import EPOCH, read_catalog, read_summaries
from kvorum.ops.backup.catalog.listing import catalog_document
from kvorum.ops.backup.full.retention import Retention, remove_expired
from kvorum.ops.backup.stores.store import DirectoryStore
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.recovery.point_in_time import RestoreTarget, choose_backups, find_backups
from tests.support.ops.backup.large_store import BEGIN_MS, fill_store


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setattr(recent, "FILES_MAX", 0)
    fill_store(tmp_path, 12, 3)
    return DirectoryStore(tmp_path)


def test_restore_lists_only_the_chains_near_its_target(store):
    whole = read_catalog(store)
    assert catalog_document(read_summaries(store)) == catalog_document(whole)
    targets = [RestoreTarget(), RestoreTarget(backup=whole.backups[3].directory)]
    for at in range(1, 37, 2):
        targets += [RestoreTarget(revision=at), RestoreTarget(time_ms=BEGIN_MS + 1000 * at + 1)]
    for target in targets:
        catalog, found = find_backups(store, target)
        assert (found[0], len(catalog.files) <= 5) == (choose_backups(whole, target)[0], True)
    with pytest.raises(ConfigError, match="only 1-37"):
        find_backups(store, RestoreTarget(revision=99))


@pytest.mark.parametrize("content", [None, b"", b"longer"])
def test_retention_removes_unlisted_chains_and_counts_no_broken_backup(store, tmp_path, content):
    names = store.names()
    (tmp_path / names[7] / "full.db.zst").unlink()
    if content is not None:
        (tmp_path / names[7] / "full.db.zst").write_bytes(content)
    for segment in (tmp_path / names[-1]).glob("*.changes.zst"):  # as after --once
        segment.unlink()
    catalog = recent.read_recent(store)
    assert sorted(catalog.files) == [names[7], *names[-3:]]
    assert remove_expired(store, Retention(keep=5), catalog.backups[-1], (), EPOCH) == names[:6]
    assert store.names() == names[6:]


@pytest.mark.parametrize(("pattern", "intact"), [("*/full.db.zst", 34), ("*/*.changes.zst", 36)])
def test_empty_file_is_listed_as_damaged_and_stops_a_restore(store, tmp_path, pattern, intact):
    (file := max(tmp_path.glob(pattern))).unlink()  # it is a link to the others
    file.touch()
    assert f"{file.name} is damaged" in catalog_text(read_summaries(store))
    with pytest.raises(OperationError, match=rf"is damaged.*--to-revision={intact}$"):
        find_backups(store, RestoreTarget())
    with pytest.raises(ConfigError, match="does not have revision 37"):
        find_backups(store, RestoreTarget(revision=37))
    with pytest.raises(ConfigError, match="does not record the state"):
        find_backups(store, RestoreTarget(time_ms=BEGIN_MS + 37_000))
    assert find_backups(store, RestoreTarget(revision=intact))[1]
