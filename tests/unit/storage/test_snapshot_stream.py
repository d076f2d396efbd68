"""The bytes of a snapshot."""

from hashlib import sha256
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvorum.storage.backend import Backend
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.buckets import BUCKETS, KEY
from kvorum.storage.snapshot_stream import TRAILER_BYTES, SnapshotStream
from tests.support.rows import revision_key
from tests.support.storage.bbolt.forge import all_rows


@pytest.fixture
def source(tmp_path: Path) -> Path:
    with Backend.open(tmp_path / "db", fsync=False) as backend:
        for n in range(2, 6_000):
            backend.put(KEY, revision_key(n, 0), b"%d" % n * 100)
    return tmp_path / "db"


def test_stream_has_size_first_and_checksum_last(source: Path) -> None:
    with BoltFile.open(source) as file:
        stream = SnapshotStream(file)
        size_bytes = stream.size_bytes
        *chunks, trailer = stream.chunks()
    database = b"".join(chunks)
    assert len(database) == size_bytes
    assert trailer == sha256(database).digest()
    assert len(trailer) == TRAILER_BYTES
    assert max(map(len, chunks)) < 4 << 20


def test_streamed_database_has_same_rows(source: Path, tmp_path: Path) -> None:
    copy = tmp_path / "snapshot"
    with BoltFile.open(source) as file:
        copy.write_bytes(b"".join(SnapshotStream(file).chunks()))
        with BoltFile.open(copy) as bolt:
            assert bolt.check() == []
            assert bolt.bucket_names() == [bucket.name for bucket in BUCKETS]
            assert list(map(list, bolt.rows(b"key")))
            assert all_rows(bolt, b"key") == all_rows(file, b"key")


def test_tick_exception_aborts_stream(source: Path) -> None:
    with BoltFile.open(source) as file, pytest.raises(KeyError):
        SnapshotStream(file, tick=Mock(side_effect=KeyError))
