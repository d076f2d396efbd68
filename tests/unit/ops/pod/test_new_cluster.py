import itertools
import os
import shutil
from contextlib import closing
from functools import partial

import pytest

from kvorum.auth.passwords import hash_password, is_password
from kvorum.auth.store import AuthStore
from kvorum.datadir.amend import read_revision
from kvorum.errors import ConfigError
from kvorum.ops.operation.errors import OperationError
from kvorum.ops.pod import new_cluster, volume
from kvorum.ops.pod.password import read_password
from kvorum.ops.pod.settings import PodSettings
from kvorum.ops.recovery import bump
from kvorum.storage.backend import Backend
from tests.support.ops.pod.model import release_in


async def test_each_restore_has_a_later_revision_and_the_current_password(tmp_path, monkeypatch):
    monkeypatch.setattr(bump, "unix_ms", itertools.count(2 * 10**12).__next__)
    monkeypatch.setattr(
        "kvorum.auth.store.rehash_password", lambda text, *_: hash_password(text, 4)
    )
    monkeypatch.setattr(new_cluster, "RESTORE_SECRET", tmp_path)
    directories, revisions = volume.Directories(tmp_path / "data"), [1]
    restore = ["sh", "-c", f'cp -r "$SOURCE" {directories.scratch}']
    for name, source in (("a", ""), ("b", "a"), ("c", "b"), ("d", "a")):
        (tmp_path / "SOURCE").write_text(str(tmp_path / source))
        pod = PodSettings(
            release=release_in("prod"),
            ordinal=0,
            directories=directories,
            recover_command=(),
            values_hash="values",
            read_root_password=partial(str, name),
        )
        await new_cluster.stage_cluster(pod, name, restore if source else ())
        shutil.rmtree(directories.staged / "member/wal", ignore_errors=True)  # large
        database = volume.database_of(directories.staged.rename(tmp_path / name))
        revisions.append(read_revision(database))
        assert volume.is_auth_enabled(tmp_path / name)
        with closing(Backend.open(database)) as backend:
            root = AuthStore(backend, has_newer_rules=True).user(b"root")
        assert is_password(name.encode(), root.password)
    assert revisions == sorted(set(revisions))
    assert all(f"{one + 1:.14g}" == str(one + 1) for one in revisions)  # as lua-cjson writes it
    assert "SOURCE" not in os.environ


def first_pod(path, **fields):
    directories = volume.Directories(path / "data")
    return PodSettings(
        release=release_in("prod"),
        ordinal=0,
        directories=directories,
        recover_command=(),
        values_hash="values",
        **fields,
    )


async def test_first_install_starts_above_the_revisions_of_any_earlier_one(tmp_path):
    pod, earlier = first_pod(tmp_path), bump.first_revision(0)
    await new_cluster.stage_cluster(pod, "1", ())
    assert read_revision(volume.database_of(pod.directories.staged)) >= earlier


async def test_each_attempt_stages_the_secret_s_password_or_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "kvorum.auth.store.rehash_password", lambda text, *_: hash_password(text, 4)
    )
    secret = tmp_path / "password"
    pod = first_pod(tmp_path, read_root_password=partial(read_password, secret))
    for invalid in (b"", b"\xff"):
        secret.write_bytes(invalid)
        with pytest.raises(ConfigError, match="rootPasswordSecret"):
            await new_cluster.stage_cluster(pod, "1", ())
        assert not pod.directories.staged.exists()
    for password in (b"first", b"second\r\n"):
        secret.write_bytes(password)
        await new_cluster.stage_cluster(pod, "1", ())
        with closing(Backend.open(volume.database_of(pod.directories.staged))) as backend:
            root = AuthStore(backend, has_newer_rules=True).user(b"root")
        assert is_password(password, root.password)


async def test_failed_restore_names_the_value_for_its_flags(tmp_path, monkeypatch):
    monkeypatch.setattr(new_cluster, "RESTORE_RETRY_S", 0)
    pod = first_pod(tmp_path, restore_command=["false"])
    with pytest.raises(OperationError, match=r"restore\.extraArgs"):
        await new_cluster.stage_cluster(pod, "1", pod.restore_command)
