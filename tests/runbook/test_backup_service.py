"""`kvorum backup` and `kvorum restore` on real members: nothing is lost, whatever happens."""

import random
import shutil
import signal
from pathlib import Path
from urllib.request import urlopen

import pyrage
import pytest

from kvorum.ops.backup.stores.errors import MANIFEST
from kvorum.ops.recovery.bump import first_revision
from tests.support.backups import (
    DEADLINE_S,
    History,
    backup_service,
    backups_of,
    keys_in,
    newest_of,
    object_store,
)
from tests.support.calls import Calls
from tests.support.cluster import start_cluster
from tests.support.ops_cli import answer_of, kvorum
from tests.support.packages import needs
from tests.support.params import extended
from tests.support.runbook.backup_status import page
from tests.support.servers import Server, free_port, start_server
from tests.support.stock import require_stock_35
from tests.support.waiting import wait_until

KINDS = [
    extended(("kvorum",) * 3, id="kvorum"),
    extended(("stock3.5",) * 3, id="stock"),
    pytest.param(("kvorum", "stock3.5", "kvorum"), id="mixed"),
]
KILLS = [
    pytest.param(("kvorum", "stock3.5", "kvorum"), 2, id="mixed-2"),
    *(extended(*case.values, 3, id=f"{case.id}-3") for case in KINDS),
    *(pytest.param(*case.values, 5, id=f"{case.id}-5", marks=pytest.mark.soak) for case in KINDS),
]
RESTORES = 8


def wait_stored(store: Path | str, revision: int) -> None:
    """Return when it is; after a kill the next service waits for DEAD_S first."""
    wait_until(
        lambda: newest_of(str(store)) >= revision, f"revision {revision} is stored", interval_s=0.2
    )


def wait_recording(store: Path | str, history: History) -> None:
    """Return when a new service has stored a segment.

    The store lists its full backup before the service continues it, and a stop then exits with 1.
    """
    wait_stored(store, history.newest + 100)
    wait_stored(store, history.newest + 1)


@pytest.mark.parametrize(("kinds", "kills"), KILLS)
def test_backup_service_kills_lose_no_revision(
    kills: int, kinds: tuple[str, ...], tmp_path: Path
) -> None:
    store = tmp_path / "store"
    store.mkdir()
    with start_cluster(kinds) as cluster:
        leader = cluster.wait_leader()
        flags = [f"--endpoints={','.join(cluster.endpoints)}", f"--work-dir={tmp_path}"]
        with History(cluster.targets[leader]) as history:
            for _ in range(kills):
                with backup_service(str(store), *flags, log=tmp_path / "log") as service:
                    wait_stored(store, history.newest + random.randrange(1, 100))
                    service.kill()
            with backup_service(
                str(store), *flags, "--verify-interval=1s", log=tmp_path / "log"
            ) as service:
                wait_recording(store, history)
                history.close()
                service.send_signal(signal.SIGTERM)
                assert service.wait(DEADLINE_S) == 0, (tmp_path / "log").read_text()
    assert newest_of(str(store)) == history.newest
    assert {one.member for one in backups_of(str(store))} <= {
        server.name for index, server in enumerate(cluster.members) if index != leader
    }
    assert not list(tmp_path.glob("kvorum-backup-*"))
    for revision in random.sample(sorted(history.states), RESTORES):
        snapshot = tmp_path / f"{revision}.db"
        told = answer_of(
            "restore",
            f"--store={store}",
            f"--to-revision={revision}",
            f"--save-snapshot={snapshot}",
        )
        assert told["revision"] == revision
        assert keys_in(snapshot) == history.states[revision]


def keys_of(target: str) -> dict[bytes, bytes]:
    with Calls(target) as calls:
        return {pair.key: pair.value for pair in calls.get(b"\0", b"\0").kvs}


def test_restore_output_starts_on_kvorum_and_stock(tmp_path: Path) -> None:
    stock = require_stock_35()
    store, data_dir = tmp_path / "store", tmp_path / "data"
    store.mkdir()
    with (
        start_server() as server,
        History(server.target) as history,
        backup_service(str(store), f"--endpoints={server.target}", log=tmp_path / "log"),
    ):
        wait_stored(store, 100)
    ports = [free_port() for _ in range(4)]
    for kind, more in (("kvorum", []), (str(stock.etcd), ["--for-stock=3.5"])):
        shutil.rmtree(data_dir, ignore_errors=True)
        urls = [f"http://127.0.0.1:{port}" for port in ports[:2]]
        answer_of(
            "restore",
            f"--store={store}",
            f"--data-dir={data_dir}",
            "--to-revision=80",
            "--all-members",
            f"--initial-cluster=m1={urls[0]}",
            "--bump-revision=1000",
            "--mark-compacted",
            *more,
        )
        with start_server(
            kind, data_dir=data_dir / "m1", client_port=ports[2], peer_port=ports[0]
        ) as restored:
            assert keys_of(restored.target) == history.states[80]
            with Calls(restored.target) as calls:
                assert calls.revision() == 1080


def test_backup_and_restore_dry_runs_change_nothing(tmp_path: Path) -> None:
    store, data_dir = f"--store={tmp_path}", str(tmp_path / "data")
    with start_server() as server:
        words = ["backup", store, f"--endpoints={server.target}", "--keep=1"]
        name = answer_of(*words, "--once")["name"]
        before = set(tmp_path.rglob("*"))
        assert answer_of(*words, "--once", "--dry-run")["would_remove"] == {str(tmp_path): [name]}
        preview = kvorum(*words, "--dry-run")
        assert "would store an incremental segment every 5 s" in preview.stdout
        assert "not checked: locking, writing" in preview.stderr
    told = answer_of("restore", store, f"--data-dir={data_dir}", "--dry-run")
    revisions = {"revision": 1, "highest_revision": 1}
    assert told == {"from": name, **revisions, "would_create": [data_dir], "steps": []}
    assert set(tmp_path.rglob("*")) == before


def test_restore_for_kubernetes_confirms_each_step(tmp_path: Path) -> None:
    with start_server() as server, Calls(server.target) as calls:
        calls.put(b"key", b"value")
        answer_of("backup", "--once", f"--store={tmp_path}", f"--endpoints={server.target}")
    begun = first_revision(0)
    for confirmed, code, is_made in ((1, 1, False), (2, 1, True), (6, 0, True)):
        data_dir = tmp_path / f"data{confirmed}"
        words = ["restore", f"--store={tmp_path}", f"--data-dir={data_dir}", "--kubernetes"]
        done = kvorum(*words, typed="\n" * confirmed)
        assert (done.returncode, data_dir.exists()) == (code, is_made), done.stderr
        assert "has 1 key\n1/7 Stop ALL API servers" in done.stderr
        assert "7/7 Restart the schedulers" in done.stderr
    dry = tmp_path / "dry"
    done = kvorum(
        "restore", f"--store={tmp_path}", f"--data-dir={dry}", "--kubernetes", "--dry-run"
    )
    assert (done.returncode, dry.exists()) == (0, False), done.stderr
    assert "7/7 Restart the schedulers" in done.stdout + done.stderr
    with start_server(data_dir=data_dir) as restored, Calls(restored.target) as calls:
        assert begun <= calls.revision() <= first_revision(0) < 10**14


def test_restore_accepts_37_data_dir(tmp_path: Path) -> None:
    with start_server(extra_flags=["--emulated-version=3.7"]) as server:
        wait_until(lambda: page(f"{server.client_url}/version")["etcdcluster"] == "3.7.0", "3.7")
        server.terminate()
        answer_of(
            "restore", f"--from-data-dir={server.data_dir}", f"--save-snapshot={tmp_path / 'db'}"
        )


def test_backup_service_rejects_second_instance(tmp_path: Path) -> None:
    store = tmp_path / "store"
    store.mkdir()
    with start_server() as server:
        flags = [f"--endpoints={server.target}"]
        with backup_service(str(store), *flags, log=tmp_path / "log"):
            wait_until(lambda: backups_of(str(store)), "a full backup")
            done = kvorum("backup", f"--store={store}", *flags)
            assert done.returncode == 3
            assert "another backup service uses" in done.stderr
            assert "stop that one" in done.stderr
            assert len(backups_of(str(store))) == 1


def test_backup_store_catches_up_after_outage(tmp_path: Path) -> None:
    store, away, port = tmp_path / "store", tmp_path / "away", free_port()
    store.mkdir()
    url = f"http://127.0.0.1:{port}"
    with start_server() as server, Calls(server.target) as calls:
        flags = [f"--endpoints={server.target}", f"--listen-status-url={url}"]
        with backup_service(str(store), *flags, log=tmp_path / "log"):
            wait_until(lambda: backups_of(str(store)), "a full backup")
            wait_until(lambda: page(f"{url}/")["healthy"], "the service is well")
            store.rename(away)
            calls.put(b"key", b"while it was away")
            wait_until(
                lambda: "is missing or not mounted" in str(page(f"{url}/")["last_error"]),
                "the failure",
            )
            away.rename(store)
            wait_until(lambda: newest_of(str(store)) == 2, "the change")
            wait_until(lambda: page(f"{url}/")["last_error"] == "", "no failure any more")
            with urlopen(f"{url}/metrics") as response:
                assert b"\nkvorum_backup_covered_revision 2\n" in response.read()


@pytest.mark.extended
def test_backup_continues_while_one_store_is_down(tmp_path: Path) -> None:
    stores = [tmp_path / "one", tmp_path / "other"]
    for store in stores:
        store.mkdir()
    away = tmp_path / "away"
    with start_server() as server, Calls(server.target) as calls:
        flags = [f"--endpoints={server.target}", f"--secondary-store={stores[1]}"]
        with backup_service(str(stores[0]), *flags, log=tmp_path / "log") as service:
            for number, store in enumerate(stores):
                for each in stores:  # the one that was away has got what it missed
                    wait_stored(each, number + 1)
                store.rename(away)
                calls.put(b"key", b"%d" % number)
                wait_stored(stores[1 - number], number + 2)
                away.rename(store)
            service.terminate()
            assert service.wait(DEADLINE_S) == 0, (tmp_path / "log").read_text()
    one, other = (backups_of(str(store)) for store in stores)
    assert one == other
    assert one[-1].newest == 3


def test_encrypted_backups_need_their_key(tmp_path: Path) -> None:
    store, second, key = tmp_path / "store", tmp_path / "second", tmp_path / "key.txt"
    store.mkdir()
    second.mkdir()
    identity = pyrage.x25519.Identity.generate()
    key.write_text(str(identity))
    with start_server() as server, Calls(server.target) as calls:
        calls.put(b"key", b"a secret")
        told = answer_of(
            "backup",
            "--once",
            f"--store={store}",
            f"--secondary-store={second}",
            f"--endpoints={server.target}",
            f"--age-recipient={identity.to_public()}",
        )
    assert told["revision"] == 2
    snapshot = tmp_path / "snapshot.db"
    words = ["restore", f"--store={second}", f"--save-snapshot={snapshot}"]
    done = kvorum(*words)
    assert (done.returncode, snapshot.exists()) == (2, False)
    assert "--age-identity" in done.stderr
    answer_of(*words, f"--age-identity={key}")
    assert keys_in(snapshot) == {b"key": b"a secret"}
    assert snapshot.stat().st_mode & 0o777 == 0o600
    verify = ["backup", "--verify", f"--store={second}"]
    assert answer_of(*verify)["not_decrypted"] == [told["name"]]
    assert answer_of(*verify, f"--age-identity={key}")["not_decrypted"] == []


def test_restore_skips_incomplete_and_rejects_damaged_backup(tmp_path: Path) -> None:
    store = tmp_path / "store"
    store.mkdir()
    with start_server() as server:
        for _ in range(2):
            answer_of("backup", "--once", f"--store={store}", f"--endpoints={server.target}")
    first, last = backups_of(str(store))
    (store / last.directory / MANIFEST).unlink()
    snapshot = tmp_path / "snapshot.db"
    words = ["restore", f"--store={store}", f"--save-snapshot={snapshot}"]
    assert answer_of(*words)["from"] == first.directory
    snapshot.unlink()
    file = store / first.directory / first.file
    content = file.read_bytes()
    for damaged, told in (content[:-1], "bytes instead of"), (content[::-1], "SHA-256 mismatch"):
        file.write_bytes(damaged)
        done = kvorum(*words)
        assert (done.returncode, snapshot.exists()) == (1, False)
        assert told in done.stderr


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["backup", "--once", "--store=missing"], "no such directory: missing"),
        (["backup", "--once", "--store=nonsense://x"], "nonsense"),
        (["backup", "--store=.", "--schedule=often"], "five fields are needed"),
        (["backup", "--store=.", "--age-recipient=me"], "not an age public key"),
        (["restore", "--store=missing", "--data-dir=x"], "no such directory or file: missing"),
        (["restore", "--store=.", "--data-dir=x", "--to-time=noon"], "must be like"),
        (["restore", "--store=.", "--data-dir=x", "--to-time=2999-01-01"], "in the future"),
        (["restore", "--store=.", "--save-snapshot=x", "--kubernetes"], "pass --data-dir"),
        (
            ["restore", "--store=.", "--data-dir=x", "--mark-compacted=false", "--dry-run"],
            "pass only --bump-revision=0",
        ),
        (
            ["restore", "--store=.", "--data-dir=x", "--for-stock=3.8"],
            "supports versions up to 3.7",
        ),
        (["restore", "--store=."], "--data-dir"),
        (["restore", "--store=.", "--data-dir=x", "--to-revision=0"], "must be at least 1"),
        (["restore", "--store=.", "--save-snapshot=x", "--bump-revision=1"], "pass --data-dir"),
        (["restore", "--from-data-dir=.", "--data-dir=x", "--backup=b"], "are for a backup store"),
        (["backup", "--store=.", "--list", "--once"], "mutually exclusive"),
        (["backup", "--store=.", "--secondary-store=./", "--once"], "is the same as"),
        (["backup", "--store=.", "--verify-interval=-1s"], "must not be negative"),
        (["backup", "--store=.", "--listen-status-url=http://[::1"], "Invalid IPv6 URL"),
        (["restore", "--store=.", "--data-dir=x", "--to-time=0001-01-01T00:00+10:00"], "1970"),
        (["restore", "--data-dir=x"], "exactly one source is required"),
        (["restore", "--from-data-dir=missing", "--data-dir=x"], "no such file or directory"),
    ],
)
def test_backup_and_restore_usage_errors_exit_with_2(
    server: Server, words: list[str], told: str
) -> None:
    more = [f"--endpoints={server.target}"] if words[0] == "backup" else []
    done = kvorum(*words, *more)
    assert done.returncode == 2, done.stderr
    assert told in done.stderr


@pytest.mark.parametrize("kinds", KINDS)
def test_restore_from_data_dirs_picks_newest(kinds: tuple[str, ...], tmp_path: Path) -> None:
    """Killed, so that the newest changes stand only in the log."""
    snapshot = tmp_path / "snapshot.db"
    with start_cluster(kinds) as cluster:
        leader = cluster.wait_leader()
        first, second = (index for index in range(3) if index != leader)
        with History(cluster.targets[leader]) as history:
            wait_until(lambda: history.newest > 100, "some changes")
            cluster.kill(first)
            behind = history.newest
            wait_until(lambda: history.newest > behind + 50, "changes without the first")
        for index in (second, leader):
            cluster.kill(index)
        folders = [f"--from-data-dir={one.data_dir}" for one in cluster.members]
        told = answer_of("restore", *folders, f"--save-snapshot={snapshot}")
    assert told["revision"] == history.newest
    assert keys_in(snapshot) == history.states[history.newest]


@needs("moto", "s3fs")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["stop", "kill"])
@pytest.mark.extended
def test_backup_to_s3_has_one_service_and_survives_kill(
    number: signal.Signals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with object_store(tmp_path / "s3.log") as (url, env, _), start_server() as server:
        for name, value in env.items():
            monkeypatch.setenv(name, value)
        flags = [f"--endpoints={server.target}"]
        with History(server.target) as history:
            with backup_service(url, *flags, log=tmp_path / "log") as service:
                wait_stored(url, 100)
                done = kvorum("backup", f"--store={url}", *flags)
                assert done.returncode == 3, done.stderr
                assert "another backup service uses" in done.stderr
                service.send_signal(number)
                service.wait(DEADLINE_S)
            with backup_service(url, *flags, log=tmp_path / "log") as service:
                wait_recording(url, history)
                history.close()
                service.terminate()
                assert service.wait(DEADLINE_S) == 0, (tmp_path / "log").read_text()
        for revision in (100, history.newest):
            snapshot = tmp_path / f"{revision}.db"
            flags = [f"--to-revision={revision}", f"--save-snapshot={snapshot}"]
            answer_of("restore", f"--store={url}", *flags)
            assert keys_in(snapshot) == history.states[revision]
