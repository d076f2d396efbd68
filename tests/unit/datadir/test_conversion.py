"""Conversion of hand-made LMDB databases. Those of real releases: tests/compat."""

import fcntl
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvorum.datadir import conversion
from kvorum.datadir.conversion import convert_old_data
from kvorum.errors import ConfigError, CorruptionError
from kvorum.logs.logger import NO_LOG, Event, Level, Logger
from kvorum.storage import logout_file
from kvorum.storage.backend import Backend
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.bbolt.format import KEY_BYTES_MAX
from kvorum.storage.buckets import AUTH_ROLES, CONSISTENT_INDEX, encode_u64
from kvorum.storage.lmdb import is_lmdb
from kvorum.storage.lmdb.conversion import SPARE_BYTES
from tests.support.datadir.files import make_database
from tests.support.exhaustion import no_file_above
from tests.support.kill_points import killed_copies
from tests.support.rows import revision_key
from tests.support.storage.old_files import KINDS, make_old, read_tables, write_old

MARK, USER = b"m" * 16, b"u" * 32
MARKS = [(b"jwt-logout/", encode_u64(2)), (b"jwt-logout/" + USER, encode_u64(5)), (MARK, b"")]


@pytest.fixture
def snap_dir(tmp_path: Path) -> Path:
    (path := tmp_path / "data/member/snap").mkdir(parents=True)
    return path


@pytest.fixture
def old(snap_dir: Path) -> Path:
    (snap_dir / "db-lock").touch()
    return make_old(make_database(snap_dir / "db"), marks=MARKS)


def add_received(snap_dir: Path, index: int) -> Path:
    marks = [(b"jwt-logout/" + USER, encode_u64(index)), (b"s" * 16, b"")]
    tables = {b"meta": [(CONSISTENT_INDEX, encode_u64(index))], b"kvorum.marks": marks}
    return write_old(snap_dir / f"{index:016x}.snap.db", tables)


def files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def stamp_of(path: Path) -> bytes | None:
    with BoltFile.open(path) as file:
        return file.stamp


@pytest.mark.parametrize("kind", KINDS)
def test_conversion_keeps_rows_marks_and_logouts(snap_dir: Path, kind: str) -> None:
    database = make_database(snap_dir / "db")
    with Backend.open(database) as backend:
        backend.put(AUTH_ROLES, b"r" * KEY_BYTES_MAX, b"the longest name of any release")
    expected = read_tables(database)
    make_old(database, kind, marks=MARKS)
    (snap_dir / "db-lock").touch()
    logout_file.write_logouts(snap_dir / logout_file.NAME, {"": 3, "other": 9})
    assert convert_old_data(snap_dir, NO_LOG)
    assert read_tables(database) == expected
    assert stamp_of(database) == MARK
    assert database.stat().st_mode & 0o777 == 0o600
    logouts = logout_file.read_logouts(snap_dir / logout_file.NAME)
    assert logouts == {"": 3, "other": 9, USER.hex(): 5}
    assert (converted := files(snap_dir)).keys() == {"db", logout_file.NAME}
    assert not convert_old_data(snap_dir, NO_LOG)
    assert files(snap_dir) == converted
    assert not is_lmdb(database)


@pytest.mark.parametrize("count", [0, 3])
def test_conversion_stamps_without_marks_if_none_or_too_many(snap_dir: Path, count: int) -> None:
    write_old(snap_dir / "db", {b"kvorum.marks": [(b"%16d" % n, b"") for n in range(count)]})
    convert_old_data(snap_dir, NO_LOG)
    assert stamp_of(snap_dir / "db") == b""


def test_conversion_killed_at_any_call_completes_later(old: Path, tmp_path: Path) -> None:
    received, stale = add_received(old.parent, 100), add_received(old.parent, 99)
    expected = {path.name: read_tables(path) for path in (old, received, stale)}
    copies = killed_copies("convert", tmp_path / "data", tmp_path / "killed")
    states = set()
    for snap_dir in (copy / "member/snap" for copy in copies):
        states.add((is_lmdb(snap_dir / "db"), is_lmdb(snap_dir / received.name)))
        convert_old_data(snap_dir, NO_LOG)
        assert files(snap_dir).keys() == {*expected, logout_file.NAME}
        assert {name: read_tables(snap_dir / name) for name in expected} == expected
        assert (stamp_of(snap_dir / "db"), stamp_of(snap_dir / received.name)) == (MARK, b"")
        assert logout_file.read_logouts(snap_dir / logout_file.NAME) == {"": 2, USER.hex(): 100}
    assert states == {(True, True), (True, False), (False, False)}


@pytest.mark.parametrize("size", [30, 930, 1250, 2100, 4300, 6200])
def test_conversion_is_dense_and_needs_no_more_than_predicted(snap_dir: Path, size: int) -> None:
    rows = [(revision_key(number, 0), bytes(size)) for number in range(1_000_000 // (size + 100))]
    database = write_old(snap_dir / "db", {b"key": rows})
    needed = 1.25 * database.stat().st_size  # the changelog's figure
    convert_old_data(snap_dir, NO_LOG)
    assert database.stat().st_size <= min(needed, 1.15 * len(rows) * (size + 33))


def test_conversion_without_space_changes_nothing(
    old: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before, free = files(old.parent), SPARE_BYTES
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free))
    with pytest.raises(ConfigError, match="needs 17 MiB and 16 MiB are free; nothing was changed"):
        convert_old_data(old.parent, NO_LOG)
    assert files(old.parent) == before
    free = SPARE_BYTES + 2 * old.stat().st_size
    with no_file_above(9000), pytest.raises(ConfigError, match=r"too large.*free disk space"):
        convert_old_data(old.parent, NO_LOG)
    assert files(old.parent) == before
    assert convert_old_data(old.parent, NO_LOG)


def test_conversion_of_a_damaged_received_snapshot_changes_nothing(old: Path) -> None:
    received = add_received(old.parent, 100)
    received.write_bytes(received.read_bytes()[:8192])
    before = files(old.parent)
    with pytest.raises(CorruptionError, match=received.name):
        convert_old_data(old.parent, NO_LOG)
    assert files(old.parent) == before


def test_conversion_of_a_database_in_use_is_refused(old: Path) -> None:
    with old.open("rb") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        with pytest.raises(ConfigError, match="is in use by another process"):
            convert_old_data(old.parent, NO_LOG, lock_wait_s=0)
    assert is_lmdb(old)


def test_conversion_logs_its_progress(old: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conversion, "LOG_INTERVAL_S", 0)
    events: list[Event] = []
    convert_old_data(old.parent, Logger(events.append, Level.INFO))
    first, *steps, last = events
    assert first.message == "converting the database of an earlier release from LMDB to bbolt"
    assert steps[-1].fields["progress"] == "100%"
    assert (last.message, last.fields["to-bytes"]) == ("converted the database", old.stat().st_size)
