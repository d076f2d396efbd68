"""Texts of refusals are those of etcdutl 3.5.1, up to the `;` or `:` where our advice begins."""

import os
import re
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum.datadir import restore as restoring
from kvorum.datadir.hashkv import file_hash_kv
from kvorum.datadir.restore import RestoreOptions, restore
from kvorum.datadir.staging import Staging
from kvorum.datadir.status import snapshot_status
from kvorum.datadir.verify import verify_data_dir
from kvorum.errors import ConfigError, CorruptionError, KvorumError
from kvorum.logs.logger import NO_LOG, Event, Logger
from kvorum.storage.files import open_database
from kvorum.wal import Wal
from tests.support.datadir.files import (
    blocked_restore,
    make_database,
    make_snapshot,
    names_below,
    options,
    start_restore,
)
from tests.support.seeds import SEED
from tests.support.storage.bbolt.forge import all_rows

PEER = "http://10.0.0.1:2380"


@pytest.mark.parametrize("kind", ["snapshot", "bare", "database", "old"])
def test_all_backup_kinds_restore_same_member(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    source: Path = request.getfixturevalue(kind)
    needs_flag = kind in {"bare", "database"}
    if needs_flag:
        with pytest.raises(ConfigError, match="snapshot missing hash"):
            restore(options(source, tmp_path / "data"), NO_LOG)
    restore(options(source, tmp_path / "data", skip_hash_check=needs_flag), NO_LOG)
    database = tmp_path / "data/member/snap/db"
    assert verify_data_dir(tmp_path / "data") == []
    assert file_hash_kv(database) == file_hash_kv(source)
    with open_database(source) as old, open_database(database) as new:
        assert new.stamp is None
        for bucket in (b"key", b"lease", b"alarm", b"auth", b"authUsers", b"authRoles", b"cluster"):
            assert all_rows(new, bucket) == all_rows(old, bucket), bucket
        assert all_rows(new, b"members") == [
            (
                b"8e9e05c52164694d",
                b'{"id":10276657743932975437,"peerURLs":["http://localhost:2380"],"name":"default"}',
            )
        ]
        assert all_rows(new, b"members_removed") == []
        assert new.get(b"meta", b"consistent_index") == (1).to_bytes(8, "big")
        assert new.get(b"meta", b"term") == (1).to_bytes(8, "big")
        voters = b'{"voters":[10276657743932975437],"auto_leave":false}'
        assert new.get(b"meta", b"confState") == voters
        finished = old.get(b"meta", b"finishedCompactRev")
        assert new.get(b"meta", b"finishedCompactRev") == finished


def test_restored_files_have_member_modes(snapshot: Path, tmp_path: Path) -> None:
    restore(options(snapshot, tmp_path / "a/b/data"), NO_LOG)
    modes = {
        str(path.relative_to(tmp_path / "a")): path.stat().st_mode & 0o777
        for path in (tmp_path / "a").rglob("*")
    }
    assert modes == {
        "b": 0o700,
        "b/data": 0o700,
        "b/data/member": 0o700,
        "b/data/member/snap": 0o700,
        "b/data/member/snap/db": 0o600,
        "b/data/member/snap/0000000000000001-0000000000000001.snap": 0o666 & ~umask(),
        "b/data/member/wal": 0o700,
        "b/data/member/wal/0000000000000000-0000000000000000.wal": 0o600,
    }


def umask() -> int:
    found = os.umask(0)
    os.umask(found)
    return found


def test_restore_fills_empty_directory_in_place(snapshot: Path, tmp_path: Path) -> None:
    """It may be a mount point."""
    data_dir = tmp_path / "data"
    data_dir.mkdir()
    before = data_dir.stat().st_ino
    restore(options(snapshot, data_dir), NO_LOG)
    assert data_dir.stat().st_ino == before
    assert [one.name for one in data_dir.iterdir()] == ["member"]


@pytest.mark.parametrize("place", ["wal", "deep/er/wal", "data/wal", "data/member/log"])
def test_restore_supports_separate_wal_dir(place: str, snapshot: Path, tmp_path: Path) -> None:
    here = tmp_path / "here"
    restore(options(snapshot, here / "data", wal_dir=here / place), NO_LOG)
    assert [one.name for one in (here / place).iterdir()] == [f"{0:016x}-{0:016x}.wal"]
    assert not (here / "data/member/wal").exists()
    assert verify_data_dir(here / "data", here / place) == []
    assert not [name for name in names_below(here) if ".restoring" in name]


def test_restore_logs_as_stock_does(snapshot: Path, tmp_path: Path) -> None:
    events: list[Event] = []
    restore(options(snapshot, tmp_path / "data"), Logger(events.append))
    assert [event.message for event in events] == [
        "restoring snapshot",
        "Trimming membership information from the backend...",
        "added member",
        "restored snapshot",
    ]
    assert list(events[0].fields) == ["path", "wal-dir", "data-dir", "snap-dir"]
    assert dict(events[2].fields) == {
        "cluster-id": "cdf818194e3a8c32",
        "local-member-id": "0",
        "added-peer-id": "8e9e05c52164694d",
        "added-peer-peer-urls": ["http://localhost:2380"],
        "added-peer-is-learner": False,
    }


def test_B11_bumped_revision_is_newest_and_history_is_compacted(
    snapshot: Path, tmp_path: Path
) -> None:
    before = snapshot_status(snapshot).revision
    restore(options(snapshot, tmp_path / "data", bump_revision=1000, mark_compacted=True), NO_LOG)
    database = tmp_path / "data/member/snap/db"
    found = file_hash_kv(database)
    assert (found.hash_revision, found.compact_revision) == (before + 1000, before + 1000)
    assert snapshot_status(database).revision == before + 1000
    with open_database(database) as new:
        last = new.last(b"key")
    assert last[1] == b""
    assert verify_data_dir(tmp_path / "data") == []


# Refusals. Each leaves nothing behind.

Spoil = Callable[[Path, Path], dict[str, Any]]


def spoil(act: Callable[[bytearray], object]) -> Spoil:
    """A case whose snapshot has been tampered with."""

    def spoiled(snapshot: Path, _: Path) -> dict[str, Any]:
        content = bytearray(snapshot.read_bytes())
        act(content)
        snapshot.write_bytes(content)
        return {}

    return spoiled


def flip(content: bytearray) -> None:
    content[9000] ^= 1


def flag(**more: Any) -> Spoil:
    return lambda _snapshot, _folder: more


def no_directory(snapshot: Path, directory: Path) -> dict[str, Any]:
    return {"snapshot": directory / "no"}


def is_directory(snapshot: Path, directory: Path) -> dict[str, Any]:
    return {"snapshot": directory}


def has_data(snapshot: Path, directory: Path) -> dict[str, Any]:
    (directory / "data").mkdir()
    (directory / "data/x").touch()
    return {}


def data_is_a_file(snapshot: Path, directory: Path) -> dict[str, Any]:
    (directory / "data").touch()
    return {}


def has_log(snapshot: Path, directory: Path) -> dict[str, Any]:
    Wal.create(directory / "wal", b"", segment_bytes=4096).close()
    return {"wal_dir": directory / "wal"}


def log_around(snapshot: Path, directory: Path) -> dict[str, Any]:
    return {"wal_dir": directory / "w", "data_dir": directory / "w/data"}


REFUSALS: list[tuple[Spoil, str]] = [
    (flag(name="x"), 'couldn\'t find local name "x" in the initial cluster configuration'),
    (
        flag(initial_cluster=f"default={PEER}"),
        f"--initial-cluster has default={PEER} but missing from "
        "--initial-advertise-peer-urls=http://localhost:2380 "
        f'(resolved urls: "http://localhost:2380" != "{PEER}")',
    ),
    (
        flag(initial_cluster=f"default={PEER}", initial_advertise_peer_urls=f"{PEER},{PEER}1"),
        f"--initial-advertise-peer-urls has {PEER}1 but missing from "
        f"--initial-cluster=default={PEER},default={PEER}1",
    ),
    (
        flag(initial_cluster="default=http://localhost:2380,b=http://localhost:2380"),
        "initial cluster b=http://localhost:2380,default=http://localhost:2380 has duplicate url",
    ),
    (
        flag(initial_cluster="default=http://localhost:2380,default=http://localhost:2380"),
        "failed to resolve http://localhost:2380 to match "
        '--initial-cluster=default=http://localhost:2380 (len(["http://localhost:2380"]) != '
        'len(["http://localhost:2380" "http://localhost:2380"]))',
    ),
    (
        flag(initial_cluster="default=ftp://x:1"),
        "URL scheme must be http, https, unix, or unixs: ftp://x:1",
    ),
    (
        flag(initial_advertise_peer_urls="bad"),
        "URL scheme must be http, https, unix, or unixs: bad",
    ),
    (flag(bump_revision=5), "--mark-compacted required if --revision-bump > 0:"),
    (flag(mark_compacted=True), "--mark-compacted required if --revision-bump > 0:"),
    (
        flag(bump_revision=1 << 63, mark_compacted=True),
        f"--bump-revision {1 << 63}: the backup is at revision",
    ),
    (has_data, 'data-dir "{0}/data" not empty or could not be read; choose another --data-dir'),
    (data_is_a_file, 'data-dir "{0}/data" not empty or could not be read; choose'),
    (has_log, 'wal-dir "{0}/wal" exists; choose another --wal-dir'),
    (log_around, 'wal-dir "{0}/w" contains data-dir "{0}/w/data"'),
    (no_directory, "open {0}/no: no such file or directory"),
    (is_directory, "read {0}: is a directory"),
    (spoil(lambda content: content.__delitem__(slice(-32, None))), "snapshot missing hash but "),
    (spoil(lambda content: content.clear()), "invalid database: {0}/in.db is not an etcd database"),
    (spoil(lambda content: content.__setitem__(slice(None), b"x" * 9000)), "invalid database:"),
    (spoil(flip), "expected sha256 ["),
    (spoil(lambda content: content.__setitem__(-1, content[-1] ^ 1)), "expected sha256 ["),
    (spoil(lambda content: content.__delitem__(slice(9000, None))), "{0}/in.db"),
    (spoil(lambda content: content.__delitem__(slice(4096, 8192))), "{0}/in.db"),
]


@pytest.mark.parametrize(("case", "text"), REFUSALS)
def test_refused_restore_leaves_nothing_behind(
    case: Spoil, text: str, snapshot: Path, tmp_path: Path
) -> None:
    directory = tmp_path / "here"
    directory.mkdir()
    mine = snapshot.rename(directory / "in.db")
    fields: dict[str, Any] = {"snapshot": mine, "data_dir": directory / "data"} | case(
        mine, directory
    )
    before = names_below(directory)
    with pytest.raises(KvorumError) as refused:
        restore(RestoreOptions(**fields), NO_LOG)
    assert str(refused.value).startswith(text.format(directory))
    assert names_below(directory) == before


def test_restore_checks_free_space_first(
    snapshot: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(restoring, "SPARE_BYTES", 1 << 60)
    before = names_below(tmp_path)
    with pytest.raises(ConfigError, match=r"not enough disk space at .* needs \d+ MiB there"):
        restore(options(snapshot, tmp_path / "a/data"), NO_LOG)
    assert names_below(tmp_path) == before


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize("wal", [None, "deep/wal"])
def test_interrupted_restore_leaves_nothing_behind(
    exists: bool, wal: str | None, snapshot: Path, tmp_path: Path
) -> None:
    """Ctrl-C is an exception at any place; here it comes with the progress."""
    directory = tmp_path / "here"
    directory.mkdir()
    if exists:
        (directory / "data").mkdir()

    before = names_below(directory)
    wal_dir = None if wal is None else directory / wal
    with pytest.raises(KeyboardInterrupt):
        restore(
            options(snapshot, directory / "data", wal_dir=wal_dir),
            NO_LOG,
            Mock(side_effect=KeyboardInterrupt),
        )
    assert names_below(directory) == before


@pytest.mark.slow
@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize("wal", [None, "deep/wal"])
def test_restore_removes_leftovers_of_killed_run(
    exists: bool, wal: str | None, snapshot: Path, tmp_path: Path
) -> None:
    data_dir, wal_dir = tmp_path / "data", tmp_path / wal if wal else None
    if exists:
        data_dir.mkdir()
    (tmp_path / "data.restoring-later").mkdir()
    (tmp_path / "other.restoring-1").mkdir()
    before = names_below(tmp_path)
    with blocked_restore(data_dir, wal_dir) as process:
        begun = names_below(tmp_path)
        assert any(re.search(r"restoring-\d+/", name) for name in begun)
        if exists:
            with pytest.raises(
                ConfigError, match=r"another restore is in progress in .*/data/member.rest"
            ):
                restore(options(snapshot, data_dir, wal_dir=wal_dir), NO_LOG)
        else:
            Staging(data_dir, wal_dir).check()
        assert names_below(tmp_path) == begun
        process.kill()
    restore(options(snapshot, data_dir, wal_dir=wal_dir), NO_LOG)
    assert verify_data_dir(data_dir, wal_dir) == []
    found = {name for name in names_below(tmp_path) if "restoring" in name}
    assert found == {name for name in before if "restoring" in name}


def test_restore_names_the_damaged_page_of_a_copied_file(bare: Path, tmp_path: Path) -> None:
    content = bytearray(bare.read_bytes())
    page = content.index(b"value 30") // 4096
    content[page * 4096 : page * 4096 + 16] = bytes(16)
    bare.write_bytes(content)
    with pytest.raises(CorruptionError, match=f"^{bare}.*page"):
        restore(options(bare, tmp_path / "data", skip_hash_check=True), NO_LOG)
    assert not list(tmp_path.glob("data*"))


@pytest.mark.parametrize("page", range(3))
def test_restore_rejects_corrupt_lmdb_file(page: int, old: Path, tmp_path: Path) -> None:
    database = old
    content = bytearray(database.read_bytes())
    at = len(content) - 4096 * (page + 3)
    content[at : at + 4096] = bytes(4096)
    database.write_bytes(content)
    try:
        snapshot_status(database)
    except KvorumError:
        with pytest.raises(CorruptionError):
            restore(options(database, tmp_path / "data"), NO_LOG)
        assert not (tmp_path / "data").exists()
    else:  # the page was a free one
        restore(options(database, tmp_path / "data"), NO_LOG)
        assert verify_data_dir(tmp_path / "data") == []


@pytest.mark.slow
def test_kill9_leaves_complete_or_marked_unfinished_directory(
    tmp_path: Path,
) -> None:
    database = make_snapshot(make_database(tmp_path / "db", keys=4000), tmp_path / "snapshot")
    random = Random(SEED)
    outcomes = []
    whole_s = 0.0
    for turn in count():
        if turn >= 10 and "unfinished" in outcomes:  # on a busy machine, more kills miss
            break
        here = tmp_path / f"turn{turn}"
        here.mkdir()
        wal = [str(here / "wal")] if turn % 2 else []
        with start_restore(database, here / "data", *wal) as process:
            begun_s = time.monotonic()
            if turn >= 2:
                time.sleep(random.uniform(0, whole_s))  # a random point is what is wanted here
                process.kill()
            process.wait(30)
        if turn < 2:
            assert process.returncode == 0
            whole_s = time.monotonic() - begun_s
        outcomes.append(check_outcome(here))
    assert outcomes[:2] == ["whole", "whole"]


def check_outcome(here: Path) -> str:
    names = {one.name for one in here.iterdir()}
    unfinished = {name for name in names if ".restoring-" in name}
    if "data" in names:
        wal = here / "wal" if "wal" in names else None
        assert verify_data_dir(here / "data", wal) == []
        return "whole"
    # The log is renamed first; it is of no use alone.
    assert names - unfinished <= {"wal"}, names
    assert all(re.fullmatch(r"(data|wal)\.restoring-\d+", name) for name in unfinished)
    return "unfinished"


@pytest.mark.parametrize("wal", ["disk", "data/wal"])
def test_restore_into_new_file_systems_keeps_their_files(
    wal: str, snapshot: Path, tmp_path: Path
) -> None:
    data_dir, wal_dir = tmp_path / "data", tmp_path / wal
    for directory in (data_dir, wal_dir):
        (directory / "lost+found").mkdir(parents=True)
    inode = wal_dir.stat().st_ino
    restore(options(snapshot, data_dir, wal_dir=wal_dir), NO_LOG)
    assert verify_data_dir(data_dir, wal_dir) == []
    assert wal_dir.stat().st_ino == inode
    assert sorted(one.suffix or one.name for one in wal_dir.iterdir()) == [".wal", "lost+found"]
    assert (data_dir / "lost+found").is_dir()
