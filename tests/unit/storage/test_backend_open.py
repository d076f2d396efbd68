"""Opening a database: locking, and the rejection of invalid files."""

import os
import threading
import time
from pathlib import Path

import pytest

from kvorum.errors import ConfigError, CorruptionError
from kvorum.storage.backend import Backend
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.buckets import BUCKETS, KEY
from kvorum.storage.files import open_database
from tests.support.programs import run_python
from tests.support.rows import revision_key
from tests.unit.storage.test_backend import open_backend

DEADLINE_S = 60.0
PRELUDE = """
import pathlib, sys
from kvorum.storage.backend import Backend
from kvorum.storage.buckets import KEY
path = pathlib.Path(sys.argv[1])
"""


def run(path: Path, program: str) -> str:
    """Run `program` in a process of its own, and return its error."""
    done = run_python("-c", PRELUDE + program, str(path))
    assert done.returncode == 1, done.stderr
    return done.stderr.splitlines()[-1]


def test_second_open_is_rejected_with_advice(path: Path) -> None:
    with open_backend(path), pytest.raises(ConfigError) as caught:
        open_backend(path)
    assert str(path) in str(caught.value)
    assert "is in use by another process" in str(caught.value)
    assert "stop that process" in str(caught.value)


def test_another_process_is_rejected(path: Path) -> None:
    with open_backend(path):
        error = run(path, "Backend.open(path, lock_wait_s=0.1)")
    assert "ConfigError: " in error
    assert "is in use by another process" in error


def test_open_waits_for_lock_release(path: Path) -> None:
    first = open_backend(path)
    stopper = threading.Timer(0.1, first.close)
    stopper.start()
    with Backend.open(path, fsync=False, lock_wait_s=DEADLINE_S) as second:
        assert second.range(KEY, b"", None) == []
    stopper.join()


def test_waiting_open_is_rejected_after_file_is_replaced(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As after a defragmentation: the old file's lock is free then, and keeps nobody off."""
    other = path.with_name("other")
    open_backend(other).close()
    with open_backend(path) as first:

        def replace(_wait_s: float) -> None:
            if other.exists():
                first.replace(Engine.open(other))

        monkeypatch.setattr(time, "sleep", replace)
        with pytest.raises(ConfigError, match="is in use by another process"):
            Backend.open(path, fsync=False, lock_wait_s=0.3)
        assert not other.exists()


def test_new_database_is_renamed_only_when_complete(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So power loss cannot leave a half of one, which would be refused for ever."""
    replace, found = os.replace, []

    def watch(source: Path, target: Path) -> None:
        with open_database(source) as file:
            found.append((target, target.stat().st_size, len(file.bucket_names()), file.check()))
        replace(source, target)

    monkeypatch.setattr(os, "replace", watch)
    for _ in range(2):
        with Backend.open(path, lock_wait_s=0) as backend:
            backend.put(KEY, b"a", b"1")
    assert found == [(path, 0, len(BUCKETS), [])]


@pytest.mark.parametrize("left", [b"", b"half", bytes(8192)])
def test_partial_new_database_is_replaced(path: Path, left: bytes) -> None:
    path.touch()
    path.with_name("db.tmp.new").write_bytes(left)
    with Backend.open(path, lock_wait_s=0) as backend:
        backend.put(KEY, b"a", b"1")
    with open_backend(path) as backend:
        assert backend.get(KEY, b"a") == b"1"
    assert sorted(one.name for one in path.parent.iterdir()) == ["db"]


@pytest.mark.parametrize("content", [b"x", b"x" * 5000, bytes(8192)])
def test_foreign_file_is_rejected(path: Path, content: bytes) -> None:
    path.write_bytes(content)
    with pytest.raises(CorruptionError, match="it is not a bbolt file") as caught:
        open_backend(path)
    assert (caught.value.path, path.read_bytes()) == (path, content)


def test_truncated_database_is_rejected_without_sigbus(path: Path) -> None:
    """A read behind the end of a mapped file would be a SIGBUS."""
    with open_backend(path) as backend:
        for n in range(2000):
            backend.put(KEY, revision_key(n, 0), bytes(500))
        backend.commit()
        whole = path.read_bytes()[: backend.size()]
    for length in (9000, len(whole) // 3, len(whole) // 2, len(whole) - 4096 * 20):
        path.write_bytes(whole[:length])
        assert "DamageError: " in run(path, "with Backend.open(path) as b: list(b.scan(KEY))")
