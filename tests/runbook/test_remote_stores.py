"""`kvorum backup` on servers of other kinds: each with its own program, and its own ways."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from hashlib import sha256
from pathlib import Path

import pytest

from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.store import digest_of, open_store, put_bytes, put_verified
from tests.runbook.remote_stores import (
    AZURITE,
    SSHD,
    azure_server,
    google_server,
    sftp_server,
)
from tests.support.backups import (
    DEADLINE_S,
    ObjectStore,
    backup_service,
    keys_in,
    newest_of,
    object_store,
)
from tests.support.calls import Calls
from tests.support.console.running import start_console
from tests.support.ops_cli import FAILED, WRONG_USE, answer_of, kvorum
from tests.support.packages import needs
from tests.support.servers import start_server
from tests.support.waiting import wait_until

needs_sshd = pytest.mark.skipif(not Path(SSHD).exists(), reason="install Debian's openssh-server")
needs_azurite = pytest.mark.skipif(not AZURITE.exists(), reason="run `make emulators`")
STORES = [
    pytest.param(sftp_server, id="sftp", marks=[needs_sshd, needs("paramiko")]),
    pytest.param(
        google_server, id="google", marks=[pytest.mark.soak, needs("gcsfs", "gcp_storage_emulator")]
    ),
    pytest.param(azure_server, id="azure", marks=[pytest.mark.soak, needs_azurite, needs("adlfs")]),
]


@pytest.mark.parametrize("start_store", STORES)
def test_backup_service_writes_to_remote_store(
    start_store: Callable[[Path], AbstractContextManager[ObjectStore]],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    snapshot = tmp_path / "snapshot.db"
    with (
        start_store(tmp_path) as (url, env, _),
        start_server() as server,
        Calls(server.target) as calls,
    ):
        for name, value in env.items():
            monkeypatch.setenv(name, value)
        calls.put(b"key", b"old")
        at = f"--endpoints={server.target}"
        with backup_service(url, at, log=tmp_path / "log") as service:
            wait_until(lambda: newest_of(url) == 2, "a full backup")
            calls.put(b"key", b"new")
            wait_until(lambda: newest_of(url) == 3, "the change")
            service.terminate()
            assert service.wait(DEADLINE_S) == 0, (tmp_path / "log").read_text()
        told = answer_of("restore", f"--store={url}", f"--save-snapshot={snapshot}")
    assert (told["revision"], keys_in(snapshot)) == (3, {b"key": b"new"})


@pytest.mark.filterwarnings("ignore:You are using a Python version:FutureWarning")  # Google's
@pytest.mark.parametrize("start_store", STORES)
def test_remote_store_behaves_as_the_backups_assume(
    start_store: Callable[[Path], AbstractContextManager[ObjectStore]],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    source = tmp_path / "source"
    with start_store(tmp_path) as (url, env, _):
        for name, value in env.items():
            monkeypatch.setenv(name, value)
        store = open_store(url)
        assert (store.names(), store.names("a")) == ([], [])
        for content in (b"first", b"replaced" * 100_000):
            source.write_bytes(content)
            put_verified(store, "a/file", source)
        put_bytes(store, "ab/marker")
        assert (store.names(), store.names("a")) == (["a", "ab"], ["a/file"])
        assert digest_of(store, "ab/marker") == sha256(b"").hexdigest()
        for _ in range(2):
            store.remove("a/file")
        assert (store.names(), store.uploads(["ab"])) == (["ab"], [])
        missing = url.replace("://backups/", "://mistyped/").replace("/store", "/mistyped")
        with pytest.raises(StoreError):
            open_store(missing).names()


@needs_sshd
@needs("paramiko")
def test_sftp_upload_of_a_killed_writer_is_listed_and_aborted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with sftp_server(tmp_path) as (url, env, _):
        for name, value in env.items():
            monkeypatch.setenv(name, value)
        store, part = open_store(url), tmp_path / "store" / "a" / "full.db.zst.0.part"
        part.parent.mkdir()
        part.touch()
        (upload,) = store.uploads(["a"])
        assert (upload.name, upload.active_s) == ("a/full.db.zst.0.part", int(part.stat().st_mtime))
        store.abort(upload)
    assert not part.parent.exists()


@needs_sshd
@needs("paramiko")
def test_sftp_rejects_unknown_host_key_and_password(tmp_path: Path) -> None:
    """Else anybody between here and there would get the backups."""
    with sftp_server(tmp_path) as (url, env, _):
        (tmp_path / "home" / ".ssh" / "known_hosts").write_text("")
        done = kvorum("backup", "--list", f"--store={url}", env=env)
        assert done.returncode == FAILED
        assert "the server's host key is unknown" in done.stderr
    done = kvorum("backup", "--list", "--store=sftp://me:secret@host/path")
    assert done.returncode == WRONG_USE
    assert "use a key" in done.stderr
    assert "secret" not in done.stderr


@pytest.mark.extended
@pytest.mark.parametrize(
    "start_store",
    [
        STORES[0],
        pytest.param(
            lambda folder: object_store(folder / "s3.log"), id="s3", marks=needs("moto", "s3fs")
        ),
    ],
)
def test_console_judges_a_remote_store(
    start_store: Callable[[Path], AbstractContextManager[ObjectStore]], tmp_path: Path
) -> None:
    with (
        start_store(tmp_path) as (url, env, _),
        start_server() as server,
        Calls(server.target) as calls,
    ):
        flags = f"--endpoints={server.target}", f"--store={url}"
        with start_console(*flags, env=env) as console:
            assert not console.call("backups", coverage=True, recent=True)["coverage"]["lineage"]
            calls.put(b"key", b"stored")
            assert kvorum("backup", "--once", *flags, env=env).returncode == 0
            calls.put(b"key", b"newer")
            report = console.call("backups", coverage=True, recent=True)
            assert (report["coverage"]["uncovered"], report["unusable"]) == (1, [])
            assert f"--store={url} " in console.call("restore-command", point="2")["command"]
