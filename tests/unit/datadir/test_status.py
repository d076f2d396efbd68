"""Texts are those of etcdutl 3.5.1 where it has one (it dies of SIGBUS for a truncated file)."""

import fcntl
import os
from dataclasses import replace
from pathlib import Path

import pytest

from kvorum.datadir.status import IntegrityError, snapshot_status
from kvorum.errors import ConfigError, CorruptionError
from kvorum.mvcc.revision import row_key
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import KEY
from tests.support.datadir.files import make_snapshot
from tests.support.rows import hash_all


def test_database_and_its_snapshot_have_same_status(
    database: Path, snapshot: Path, bare: Path
) -> None:
    ours, stocks = snapshot_status(database), snapshot_status(snapshot)
    assert replace(ours, total_size_bytes=stocks.total_size_bytes) == stocks
    assert snapshot_status(bare) == stocks
    assert stocks.total_size_bytes == bare.stat().st_size
    with Backend.open(database) as backend:
        assert ours.hash == hash_all(backend, frozenset())


def test_database_of_a_running_member_is_rejected_beside_a_stale_lock_table(database: Path) -> None:
    database.with_name("db-lock").touch()
    with Backend.open(database), pytest.raises(ConfigError, match="in use by a running member"):
        snapshot_status(database)


def test_bbolt_file_in_use_is_rejected(bare: Path) -> None:
    with bare.open("rb") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        with pytest.raises(ConfigError, match=r"is in use by a running member.*snapshot save"):
            snapshot_status(bare)


def test_status_does_not_modify_file(snapshot: Path, database: Path) -> None:
    before = snapshot.read_bytes(), database.read_bytes()
    names = sorted(snapshot.parent.iterdir())
    snapshot_status(snapshot)
    snapshot_status(database)
    assert (snapshot.read_bytes(), database.read_bytes()) == before
    assert sorted(snapshot.parent.iterdir()) == names


def test_progress_reaches_total(snapshot: Path) -> None:
    seen: list[tuple[int, int]] = []
    snapshot_status(snapshot, progress=lambda done, total: seen.append((done, total)))
    size = snapshot.stat().st_size - 32
    assert seen[-1] == (size, size)
    assert seen == sorted(seen)


def test_non_file_has_stocks_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=f"^stat {tmp_path}/no: no such file or directory$"):
        snapshot_status(tmp_path / "no")
    with pytest.raises(ConfigError, match=f"^open {tmp_path}: is a directory"):
        snapshot_status(tmp_path)
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(ConfigError, match="pipe: not a regular file"):
        snapshot_status(tmp_path / "pipe")


@pytest.mark.parametrize(
    ("content", "looks_like"),
    [
        (b"", "an empty file"),
        (b"hello\n", "something else"),
        (b"\x1f\x8b" + bytes(5000), "a gzip file"),
        (bytes(50_000), "nothing but zeros"),
    ],
)
def test_foreign_file_is_rejected(content: bytes, looks_like: str, tmp_path: Path) -> None:
    path = tmp_path / "foreign"
    path.write_bytes(content)
    with pytest.raises(ConfigError, match=f"^invalid database: .*{looks_like}"):
        snapshot_status(path)


@pytest.mark.parametrize("kind", ["snapshot", "database", "old"])
@pytest.mark.parametrize("part", [0.2, 0.4, 0.6])
def test_truncated_file_is_rejected(
    kind: str, part: float, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    content = request.getfixturevalue(kind).read_bytes().rstrip(b"\0")  # a file grows ahead
    path = tmp_path / "cut"
    path.write_bytes(content[: int(len(content) * part)])
    with pytest.raises((CorruptionError, IntegrityError), match=r"trunc|cut|damaged"):
        snapshot_status(path)


def test_corruption_is_listed_as_in_stock(database: Path, tmp_path: Path) -> None:
    path = make_snapshot(database, tmp_path / "damaged.db")
    content = bytearray(path.read_bytes())
    page = 2 * 4096
    content[page : page + 8] = (77).to_bytes(8, "little")
    path.write_bytes(content)
    with pytest.raises(
        (IntegrityError, CorruptionError),
        match=r"(?s)^snapshot file integrity check failed\. 1 errors found\.\npage 2|.*page 2",
    ):
        snapshot_status(path)


@pytest.mark.parametrize(
    ("row", "stored", "reason"),
    [
        (row_key(10**6)[:8] + b"^" + bytes(8), b"", "is not a revision"),
        (row_key(10**6), b"\x0a\x01k\x2a\x48short", "KeyValue"),
    ],
)
def test_invalid_row_is_rejected(
    database: Path, tmp_path: Path, row: bytes, stored: bytes, reason: str
) -> None:
    with Backend.open(database) as backend:
        backend.put(KEY, row, stored)
    for path in (database, make_snapshot(database, tmp_path / "invalid.db")):
        with pytest.raises(IntegrityError, match=reason):
            snapshot_status(path)


def test_wrong_sha256_is_rejected(snapshot: Path, tmp_path: Path) -> None:
    content = snapshot.read_bytes()
    (tmp_path / "flipped").write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
    with pytest.raises(ConfigError, match="expected sha256"):
        snapshot_status(tmp_path / "flipped")
