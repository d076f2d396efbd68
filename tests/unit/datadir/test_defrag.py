import os
import signal
import sys
import time
from dataclasses import replace
from pathlib import Path
from random import Random
from subprocess import PIPE

import pytest

from kvorum.datadir import defrag as defragmenting
from kvorum.datadir.defrag import defrag
from kvorum.datadir.hashkv import file_hash_kv
from kvorum.datadir.status import snapshot_status
from kvorum.errors import ConfigError, CorruptionError
from kvorum.storage.backend import Backend
from kvorum.storage.bbolt import BoltFile
from kvorum.storage.buckets import KEY
from tests.support.datadir.files import make_database
from tests.support.programs import start_program
from tests.support.seeds import SEED
from tests.support.storage.old_files import make_old

MARK = b"m" * 16

CODE = (
    "import sys; from pathlib import Path; from kvorum.datadir.defrag import defrag\n"
    "print('ready', flush=True); defrag(Path(sys.argv[1]))\n"
)


def make_member(data_dir: Path, kind: str, *, keys: int = 2000) -> Path:
    """A database with much free room, where a member has it."""
    snap = data_dir / "member/snap"
    snap.mkdir(parents=True)
    database = make_database(snap / "db", keys=keys)
    with Backend.open(database) as backend:
        for row, _ in list(backend.range(KEY, b"", None))[: keys // 2]:
            backend.delete(KEY, row)
        backend.set_stamp(MARK)
    if kind == "lmdb":
        make_old(database, marks=[(MARK, b"")])
    return database


@pytest.mark.parametrize("kind", ["lmdb", "bbolt"])
def test_defrag_shrinks_file_and_keeps_content(kind: str, tmp_path: Path) -> None:
    database = make_member(tmp_path, kind)
    before, hashed = snapshot_status(database), file_hash_kv(database)
    reported: list[tuple[int, int]] = []
    sizes = defrag(tmp_path, lambda done, total: reported.append((done, total)))
    after = snapshot_status(database)
    assert replace(after, total_size_bytes=before.total_size_bytes) == before
    assert file_hash_kv(database) == hashed
    assert sizes.after_bytes == database.stat().st_size < sizes.before_bytes
    assert reported[-1][0] == reported[-1][1]
    assert database.stat().st_mode & 0o777 == 0o600
    assert [one.name for one in database.parent.iterdir()] == ["db"]
    with BoltFile.open(database) as source:
        assert source.stamp == MARK
        assert source.check() == []


@pytest.mark.integration
@pytest.mark.skipif(os.geteuid() != 0, reason="only root works on the files of another user")
@pytest.mark.parametrize("kind", ["lmdb", "bbolt"])
def test_defrag_as_root_keeps_the_owner(kind: str, tmp_path: Path) -> None:
    database = make_member(tmp_path, kind, keys=10)
    os.chown(database, 1234, 5678)
    defrag(tmp_path)
    statuses = [path.stat() for path in database.parent.iterdir()]
    assert [(one.st_uid, one.st_gid) for one in statuses] == [(1234, 5678)]


def test_running_members_database_is_rejected(tmp_path: Path) -> None:
    database = make_member(tmp_path, "bbolt")
    with (
        Backend.open(database),
        pytest.raises(ConfigError, match="is in use by a running member; stop that member first"),
    ):
        defrag(tmp_path)


def test_missing_database_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"db: no such file or directory; is .* the data dir"):
        defrag(tmp_path)


@pytest.mark.parametrize("kind", ["lmdb", "bbolt"])
def test_corrupt_database_is_left_unchanged(kind: str, tmp_path: Path) -> None:
    database = make_member(tmp_path, kind)
    content = bytearray(database.read_bytes())
    for page in range(4, len(content) // 4096, 2):
        content[page * 4096 : page * 4096 + 16] = b"\xff" * 16
    database.write_bytes(content)
    with pytest.raises(CorruptionError):
        defrag(tmp_path)
    assert database.read_bytes() == content
    assert [one.name for one in database.parent.iterdir()] == ["db"]


@pytest.mark.parametrize("kind", ["lmdb", "bbolt"])
def test_failed_write_leaves_the_old_file(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    database = make_member(tmp_path, kind)
    before = database.read_bytes()

    def fail(*_: object) -> None:
        raise OSError("no space left on device")

    monkeypatch.setattr(defragmenting.os, "replace", fail)
    with pytest.raises((OSError, ConfigError), match="no space"):
        defrag(tmp_path)
    assert database.read_bytes() == before
    assert [one.name for one in database.parent.iterdir()] == ["db"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lmdb", "bbolt"])
def test_kill9_leaves_old_or_new_file(kind: str, tmp_path: Path) -> None:
    database = make_member(tmp_path, kind)
    expected = file_hash_kv(database)
    random = Random(SEED)
    for _ in range(6):
        with start_program(sys.executable, "-c", CODE, str(tmp_path), stdout=PIPE) as process:
            process.stdout.readline()
            time.sleep(random.uniform(0, 0.1))  # a random point is what is wanted here
            process.kill()
            assert process.wait(30) in {0, -signal.SIGKILL}
        assert file_hash_kv(database) == expected
        left = {one.name for one in database.parent.iterdir()} - {"db"}
        assert all(name.startswith("db.tmp.") for name in left)
    defrag(tmp_path)
    assert [one.name for one in database.parent.iterdir()] == ["db"]
