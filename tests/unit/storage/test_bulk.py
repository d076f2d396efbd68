"""Copies of databases."""

import os
from pathlib import Path

import pytest

from kvorum.errors import CorruptionError
from kvorum.storage.backend import Backend
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.buckets import KEY
from kvorum.storage.bulk import copy_database, copy_size, is_fresh_copy
from tests.support.exhaustion import no_file_above
from tests.support.rows import revision_key
from tests.support.storage.old_files import read_tables


@pytest.fixture
def source(path: Path) -> Path:
    with Backend.open(path, fsync=False) as backend:
        for number in range(1000):
            backend.put(KEY, revision_key(number, 0), b"secret" if number < 500 else bytes(300))
        backend.commit()
        for number in range(500):
            backend.delete(KEY, revision_key(number, 0))
    return path


@pytest.mark.parametrize("stamp", [None, b"mark"])
def test_copy_has_the_rows_and_no_free_page(source: Path, stamp: bytes | None) -> None:
    target = source.with_name("copy")
    with BoltFile.open(source) as file:
        copy_database(file, target, stamp=stamp)
        assert target.stat().st_size == copy_size(file)
        assert not is_fresh_copy(file)
    assert read_tables(target) == read_tables(source)
    assert b"secret" in source.read_bytes()
    assert b"secret" not in target.read_bytes()
    assert target.stat().st_mode & 0o777 == 0o600
    with BoltFile.open(target) as copy:
        assert (copy.stamp, is_fresh_copy(copy)) == (stamp, stamp is None)


def test_copy_overwrites_no_file(source: Path) -> None:
    (target := source.with_name("copy")).write_bytes(b"precious")
    with BoltFile.open(source) as file, pytest.raises(FileExistsError):
        copy_database(file, target)
    assert target.read_bytes() == b"precious"


def test_full_disk_leaves_no_copy(source: Path) -> None:
    with (
        BoltFile.open(source) as file,
        no_file_above(20_000),
        pytest.raises(OSError, match="large"),
    ):
        copy_database(file, source.with_name("copy"))
    assert os.listdir(source.parent) == ["db"]


def test_damaged_source_leaves_no_copy(source: Path) -> None:
    with BoltFile.open(source) as file:
        with source.open("r+b") as raw:
            raw.seek(8192)
            raw.write(bytes(file.size_bytes - 8192))
        with pytest.raises(CorruptionError):
            copy_database(file, source.with_name("copy"))
    assert os.listdir(source.parent) == ["db"]
