from dataclasses import replace
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from pathlib import Path

import pytest

from kvorum.errors import CorruptionError
from kvorum.ops.backup.catalog.layout import Backup, Segment, segment_name
from kvorum.ops.backup.catalog.lineage import Lineage
from kvorum.ops.backup.full.retention import (
    ALWAYS_KEPT,
    Retention,
    expired_backups,
    expired_in_lineage,
    is_abandoned,
    remove_expired,
)
from kvorum.ops.backup.stores.errors import MANIFEST, Upload
from kvorum.ops.backup.stores.store import DirectoryStore
from tests.support.cases import for_each

NOW = datetime(2026, 12, 17, 12, 0, tzinfo=UTC)
HOUR = timedelta(hours=1)


def directory(number: int, age: timedelta) -> str:
    return f"{number:06d}-{NOW - age:%Y%m%dT%H%M%SZ}-0000"


def every_half_hour(days: int) -> list[str]:
    count = days * 48
    return [directory(number, HOUR / 2 * (count - number)) for number in range(1, count + 1)]


def test_keep_retains_newest_backups() -> None:
    directories = every_half_hour(1)
    assert expired_backups(directories, 5, tiered=False, now=NOW) == directories[:-5]
    assert expired_backups(directories, 0, tiered=False, now=NOW) == []


def test_thin_keeps_fewer_older_backups() -> None:
    directories = every_half_hour(60)
    gone = set(expired_backups(directories, 0, tiered=True, now=NOW))
    ages = [
        NOW - datetime.strptime(one[7:23], "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC)
        for one in directories
        if one not in gone
    ]
    counts = [
        sum(least < age <= most for age in ages)
        for least, most in (
            (timedelta(-1), HOUR),
            (HOUR, 24 * HOUR),
            (timedelta(1), timedelta(7)),
            (timedelta(7), timedelta(28)),
            (timedelta(28), timedelta(100)),
        )
    ]
    assert counts[0] == 3
    assert 23 <= counts[1] <= 24
    assert 6 <= counts[2] <= 7
    assert 3 <= counts[3] <= 4
    assert counts[4] == 0


@pytest.mark.slow
def test_repeated_thinning_keeps_old_backups() -> None:
    """What is kept today must not be what the next run takes for surplus: then none grew old."""
    directories: list[str] = []
    for number in range(1, 24 * 40):
        now = NOW + number * HOUR
        directories.append(f"{number:06d}-{now:%Y%m%dT%H%M%SZ}-0000")
        gone = expired_backups(directories, 0, tiered=True, now=now)
        directories = [one for one in directories if one not in gone]
    assert 30 < len(directories) < 40


def test_clock_jump_does_not_empty_store() -> None:
    directories = every_half_hour(1)
    gone = expired_backups(directories, 0, tiered=True, now=NOW + timedelta(days=3650))
    assert gone == directories[:-ALWAYS_KEPT]


def test_keep_and_thin_retain_their_union() -> None:
    directories = every_half_hour(40)
    by_count, by_age = (
        expired_backups(directories, 28, tiered=False, now=NOW),
        expired_backups(directories, 0, tiered=True, now=NOW),
    )
    assert set(expired_backups(directories, 28, tiered=True, now=NOW)) == set(by_count) & set(
        by_age
    )


def stored(
    store: Path, name: str, lineage: str = "a", cluster: str = "1", reach: int = 0
) -> Backup:
    digest = sha256(b"x").hexdigest()
    backup = Backup(
        directory=name,
        file="full.db.zst",
        cluster_id=cluster,
        member="m",
        revision=int(name[:6]),
        compact_revision=-1,
        time_ms=0,
        size_bytes=1,
        sha256=digest,
        hash_kv=0,
        format=2,
        lineage=lineage,
    )
    (store / name).mkdir(exist_ok=True)
    (store / name / backup.file).write_bytes(b"x")
    (store / name / MANIFEST).write_bytes(backup.manifest())
    if reach:
        segment = Segment(
            name="",
            first=2,
            last=reach,
            begin_ms=0,
            end_ms=0,
            sha256=digest[:32],
            predecessor=digest[:12],
        )
        (store / name / segment_name(segment, ".zst")).write_bytes(b"x")
    return backup


def test_retention_keeps_each_lineage_and_what_is_in_use(tmp_path: Path) -> None:
    names = [directory(number, HOUR) for number in range(1, 10)]
    stored(tmp_path, names[0], "old", reach=99)  # it reaches furthest
    stored(tmp_path, names[1], "old")
    stored(tmp_path, names[2], "old")
    for name in names[3:5]:
        stored(tmp_path, name, "foreign", cluster="2")
    newest = [stored(tmp_path, name) for name in names[5:]][-1]
    gone = remove_expired(DirectoryStore(tmp_path), Retention(keep=1), newest, {names[6]}, NOW)
    assert gone == [names[1], names[5], names[7]]


def test_retention_stops_when_the_last_backup_of_a_lineage_is_damaged(tmp_path: Path) -> None:
    good, damaged = (stored(tmp_path, directory(number, HOUR), "old") for number in (1, 2))
    (tmp_path / damaged.directory / damaged.file).write_bytes(b"y")
    newest = stored(tmp_path, directory(3, HOUR))
    with pytest.raises(CorruptionError):
        remove_expired(DirectoryStore(tmp_path), Retention(keep=1), newest, (), NOW)
    assert (tmp_path / good.directory / MANIFEST).exists()


def test_retention_removes_link_but_not_target(tmp_path: Path) -> None:
    store = tmp_path / "store"
    store.mkdir()
    old, newest = stored(tmp_path, directory(1, HOUR)), stored(store, directory(2, HOUR))
    (store / old.directory).symlink_to(tmp_path / old.directory)
    assert remove_expired(DirectoryStore(store), Retention(keep=1), newest, (), NOW) == [
        old.directory
    ]
    assert not (store / old.directory).is_symlink()
    assert len(list((tmp_path / old.directory).iterdir())) == 2


def test_stale_partial_files_are_removed(tmp_path: Path) -> None:
    names = {
        "old and half": directory(1, timedelta(days=3)),
        "whole": directory(2, timedelta(days=2)),
        "young and half": directory(3, HOUR),
        "last": directory(4, HOUR / 2),
        "being written": directory(5, timedelta(0)),
    }
    for what, name in names.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "full.db.zst").touch()
        if what in {"whole", "last"}:
            newest = stored(tmp_path, name)
    (tmp_path / "somebody else's").touch()
    gone = remove_expired(DirectoryStore(tmp_path), Retention(keep=1), newest, (), NOW)
    assert gone == [names["whole"]]
    left = {path.name for path in tmp_path.iterdir()}
    assert left == {
        "somebody else's",
        names["young and half"],
        names["last"],
        names["being written"],
    }


@pytest.mark.parametrize("mark", ["is_for_auth", "without_quorum"])
def test_burst_of_extra_backups_does_not_evict_the_regular_ones(tmp_path: Path, mark: str) -> None:
    backups = [stored(tmp_path, directory(number, HOUR)) for number in range(1, 9)]
    backups[3:] = [replace(backup, **{mark: True}) for backup in backups[3:]]
    gone = expired_in_lineage(Lineage(backups), Retention(keep=2), NOW)
    assert [int(name[:6]) for name in gone] == [1, 4, 5, 6]


def test_tiered_retention_with_the_clock_a_year_ahead_keeps_the_history(tmp_path: Path) -> None:
    for number in range(1, 7):
        stored(tmp_path, directory(number, timedelta(days=7 - number)))
    year = timedelta(days=365)
    newest, store = stored(tmp_path, directory(7, -year)), DirectoryStore(tmp_path)
    assert remove_expired(store, Retention(tiered=True), newest, (), NOW + year) == []


@for_each(
    ("name", "idle_s", "is_alive", "needs_room", "expected"),
    [
        (f"{directory(1, HOUR)}/full.db.zst.1.part", 60, None, True, False),
        (f"{directory(1, HOUR)}/full.db.zst.1.part", 60, False, False, False),
        (f"{directory(1, HOUR)}/full.db.zst.1.part", 60, False, True, True),
        (f"{directory(1, HOUR)}/full.db.zst", 7200, None, False, True),
        (f"{directory(1, 48 * HOUR)}/full.db.zst.1.part", 0, None, False, True),
        (f"{directory(1, 48 * HOUR)}/full.db.zst.1.part", 7200, True, True, False),
        (f"{directory(1, 48 * HOUR)}/1-2.changes.zst.1.part", 0, None, False, False),
        ("downloads/film.part", 7200, False, True, False),
    ],
)
def test_upload_is_abandoned_only_if_it_is_of_a_backup_and_nobody_writes_it(
    name: str, idle_s: int, is_alive: bool | None, needs_room: bool, expected: bool
) -> None:
    upload = Upload(name, NOW.timestamp() - idle_s, is_alive)
    assert is_abandoned(upload, NOW, needs_room=needs_room) == expected


def test_directory_upload_is_alive_while_it_is_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, seen = DirectoryStore(tmp_path), list[Upload]()
    (tmp_path / "source").touch()
    monkeypatch.setattr("shutil.copyfileobj", lambda *_: seen.extend(store.uploads(store.names())))
    store.put("a/file", tmp_path / "source")
    (tmp_path / "a" / "killed.part").touch()
    assert [upload.is_alive for upload in (*seen, *store.uploads(store.names()))] == [True, False]
