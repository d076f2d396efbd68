import os
import shutil

import pytest

from kvorum.ops.operation.errors import OperationError
from kvorum.ops.pod.volume import Ids, create, database_of, is_auth_enabled, read_ids
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import AUTH, AUTH_ENABLED
from tests.support.storage.bbolt.damage import flip_after


def test_directory_is_created_over_a_killed_attempt_of_the_same_pid(tmp_path):
    """The supervisor is always PID 1."""
    (tmp_path / f"data.restoring-{os.getpid()}" / "member").mkdir(parents=True)
    assert read_ids(tmp_path / "data") is None
    create(tmp_path / "data", Ids(2**64 - 1, 5))
    assert read_ids(tmp_path / "data") == Ids(2**64 - 1, 5)
    assert [path.name for path in tmp_path.iterdir()] == ["data"]


@pytest.mark.parametrize("content", [None, b"gone", b"", bytes(64), b"\xff" * 64])
def test_damaged_directory_is_not_taken_for_an_empty_one(tmp_path, content):
    create(tmp_path / "data", Ids(4, 5))
    (segment,) = (tmp_path / "data/member/wal").glob("*.wal")
    segment.unlink()
    if content == b"gone":
        shutil.rmtree(tmp_path / "data/member")
    elif content is not None:
        segment.write_bytes(content)
    with pytest.raises(OperationError, match="no usable WAL"):
        read_ids(tmp_path / "data")


def test_auth_of_a_database_that_needs_a_repair_is_unknown_and_not_off(tmp_path):
    create(tmp_path / "data", Ids(4, 5))
    data, path = tmp_path / "data", database_of(tmp_path / "data")
    assert is_auth_enabled(data) is False  # a new member
    (path.parent / f"{2:016x}-{9:016x}.snap").touch()
    assert is_auth_enabled(data) is None
    for value in (b"\0", b"\1"):
        with Backend.open(path) as database:
            database.put(AUTH, AUTH_ENABLED, value)
        assert is_auth_enabled(data) is (value == b"\1")
    flip_after(path, AUTH_ENABLED)
    assert is_auth_enabled(data) is None
    for content in (bytes(8192), b""):
        path.write_bytes(content)
        assert is_auth_enabled(data) is None
