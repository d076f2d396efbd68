"""Backups, and a cluster brought back from one.

Promises B1, B2, B4, B5 and B8 to B12: docs/facts/promises.md, "Backups".
"""

import contextlib
import json
import shutil
import subprocess
from pathlib import Path

import pytest

from kvorum.proto.rpc_pb2 import HashKVRequest
from tests.runbook.test_backup_service import keys_of
from tests.runbook.test_snapshot_restore import etcdutl
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster
from tests.support.commands import DOCS, etcdctl, output_of
from tests.support.programs import run_program
from tests.support.runbook.writer import Writer
from tests.support.servers import Server, start_server

KEYS = 30
SNAPSHOT_FLAGS = ("--snapshot-count=20",)


def fill(target: str) -> None:
    with Calls(target) as calls:
        for number in range(KEYS):
            calls.put(b"key%03d" % number, b"value %d" % number)


def hash_of(target: str) -> int:
    (found,) = json.loads(output_of(f"--endpoints={target}", "endpoint", "hashkv", "-w", "json"))
    return int(found["HashKV"]["hash"])


def restore(snapshot: Path, data_dir: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    words = ("--data-dir", str(data_dir), "snapshot", "restore", str(snapshot), *flags)
    return etcdutl(*words, cwd=snapshot.parent)


def test_B1_snapshot_save_of_live_member_restores(tmp_path: Path) -> None:
    """etcdctl --endpoints $ENDPOINT snapshot save snapshot.db"""
    snapshot = tmp_path / "snapshot.db"
    with start_server() as server:
        fill(server.target)
        done = etcdctl("--endpoints", server.target, "snapshot", "save", str(snapshot))
        told = f"Snapshot saved at {snapshot}\nServer version 3.6.0\n"
        assert (done.returncode, done.stdout) == (0, told)
        keys, value = keys_of(server.target), hash_of(server.target)
    assert not list(tmp_path.glob("*.part"))
    assert restore(snapshot, tmp_path / "data").returncode == 0
    with start_server(data_dir=tmp_path / "data") as server:
        assert (keys_of(server.target), hash_of(server.target)) == (keys, value)


def check_copy(data_dir: Path, writer: Writer, original: Server) -> None:
    """A member on the copy has every acknowledged write, and the original's history."""
    with (
        start_server(data_dir=data_dir) as server,
        Calls(server.target) as copied,
        Calls(original.target) as source,
    ):
        assert not writer.missing(server.target)
        request = HashKVRequest(revision=copied.revision())
        assert copied.hash_kv_call(request).hash == source.hash_kv_call(request).hash


def test_B2_database_file_of_stopped_member_restores(tmp_path: Path) -> None:
    """A copy of `member/snap/db`, of a member that was stopped during writes."""
    with start_server(extra_flags=SNAPSHOT_FLAGS) as server:
        with Writer([server.target]) as writer:
            writer.wait_written(KEYS)
            server.terminate()
        shutil.copy(server.data_dir / "member" / "snap" / "db", tmp_path / "backup.db")
        done = restore(tmp_path / "backup.db", tmp_path / "data", "--skip-hash-check")
        assert done.returncode == 0, done.stderr
        server.restart()
        check_copy(tmp_path / "data", writer, server)


def test_B5_volume_snapshot_starts_member(tmp_path: Path) -> None:
    """The directory as it is at one instant, while the member takes writes."""
    with start_cluster(["kvorum"], flags=SNAPSHOT_FLAGS) as cluster:
        with Writer(cluster.targets) as writer:
            writer.wait_written(KEYS)
            cluster.pause(0)
        shutil.copytree(cluster.members[0].data_dir, tmp_path / "data")
        cluster.resume(0)
        check_copy(tmp_path / "data", writer, cluster.members[0])


def decrypt(encrypted: Path, key: Path, plain: Path) -> bool:
    """openssl enc -d … -in etcd-….db.enc -out backup.db"""
    words = ("-d", "-aes-256-cbc", "-pbkdf2", "-pass", f"file:{key}")
    done = run_program("openssl", "enc", *words, "-in", encrypted, "-out", plain)
    return done.returncode == 0


@pytest.mark.skipif(shutil.which("openssl") is None, reason="no openssl")
def test_B4_cron_script_encrypts_and_rotates_backups(tmp_path: Path, shell_path: str) -> None:
    """examples/etcd-backup.sh, run as cron does: again and again, with no terminal."""
    program, folder = DOCS.parent / "examples" / "etcd-backup.sh", tmp_path / "backups"
    folder.mkdir()
    for name in ("backup.key", "other.key"):
        run_program("openssl", "rand", "-hex", "-out", tmp_path / name, "32", check=True)
    with start_server() as server:
        fill(server.target)
        env = {
            "PATH": shell_path,
            "ETCDCTL_ENDPOINTS": server.client_url,
            "ETCD_BACKUP_KEY": str(tmp_path / "backup.key"),
            "ETCD_BACKUP_KEEP": "2",
            "TMPDIR": str(tmp_path),
        }
        made = []
        for number in range(3):
            output_of(f"--endpoints={server.target}", "put", "round", str(number))
            run_program(program, folder, env=env, stdin=subprocess.DEVNULL, check=True)
            made.append(max(folder.iterdir()))
        keys, value = keys_of(server.target), hash_of(server.target)
    assert sorted(folder.iterdir()) == made[1:], "the newest two are kept, and nothing else"
    assert made[0] < made[1] < made[2]
    assert not list(tmp_path.rglob("*.db")), "no plain file is left"
    assert b"value 7" not in made[2].read_bytes()

    plain = tmp_path / "backup.db"
    if decrypt(made[2], tmp_path / "other.key", plain):  # one wrong key in 256 fits by its padding
        assert restore(plain, tmp_path / "data").returncode == 1
    assert decrypt(made[2], tmp_path / "backup.key", plain)
    assert b"value 7" in plain.read_bytes()
    assert restore(plain, tmp_path / "data").returncode == 0
    with start_server(data_dir=tmp_path / "data") as server:
        assert (keys_of(server.target), hash_of(server.target)) == (keys, value)


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("backup") / "snapshot.db"
    with start_server() as server:
        fill(server.target)
        output_of(f"--endpoints={server.target}", "snapshot", "save", str(path))
    return path


def flip_a_bit(data: bytes) -> bytes:
    middle = len(data) // 2
    return data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]


@pytest.mark.parametrize(
    ("damage", "says"),
    [
        (flip_a_bit, "expected sha256 ["),
        (lambda data: data[: 8192 + 32], "the file is truncated"),
        (lambda data: data[:-32], "snapshot missing hash but --skip-hash-check=false"),
        (lambda _: b"This is a letter and not a database.\n" * 300, "damaged.db"),
    ],
)
def test_B8_restore_refuses_a_damaged_file(snapshot, tmp_path, damage, says):
    path = tmp_path / "damaged.db"
    path.write_bytes(damage(snapshot.read_bytes()))
    done = restore(path, tmp_path / "data")
    assert done.returncode == 1
    assert done.stderr.splitlines()[-1].startswith("Error: ")
    assert says in done.stderr
    assert list(tmp_path.iterdir()) == [path], "something half-made was left behind"


def test_B8_restore_refuses_an_existing_data_directory(snapshot: Path, tmp_path: Path) -> None:
    data_dir = tmp_path / "data"
    assert restore(snapshot, data_dir).returncode == 0
    before = sorted(data_dir.rglob("*"))
    done = restore(snapshot, data_dir)
    assert done.returncode == 1
    assert f'Error: data-dir "{data_dir}" not empty or could not be read' in done.stderr
    assert sorted(data_dir.rglob("*")) == before
    assert list(tmp_path.iterdir()) == [data_dir]


BUMP = 1_000_000


def restored_cluster(backup: Path, folder: Path, kind: str, *flags: str) -> Cluster:
    """Three members from the same file, each with its own name and URL; not started."""
    cluster = Cluster(folder, [])
    for _ in range(3):
        cluster.add_server(kind)
    for member in cluster.members:
        done = restore(
            backup,
            member.data_dir,
            f"--name={member.name}",
            f"--initial-cluster={cluster.initial_cluster}",
            "--initial-cluster-token=new-token",
            f"--initial-advertise-peer-urls={member.peer_url}",
            *flags,
        )
        assert done.returncode == 0, done.stderr
    return cluster


def test_B9_B11_restore_after_quorum_loss_cancels_old_watches(
    tmp_path: Path,
) -> None:
    """Two of three members are gone for good; the third one's data makes three new members.

    B12, the order of Kubernetes, is this with the API servers stopped before and started behind:
    what they cached is found to be old, because revisions only rise.
    """
    backup = tmp_path / "backup.db"
    with start_cluster() as old:
        target = old.targets[0]
        fill(target)
        keys = keys_of(target)
        old.kill(1)
        old.kill(2)
        output_of(f"--endpoints={target}", "snapshot", "save", str(backup))
    flags = (f"--bump-revision={BUMP}", "--mark-compacted")
    with contextlib.closing(restored_cluster(backup, tmp_path, "kvorum", *flags)) as new:
        new.start()
        new.wait_healthy()
        listed = output_of(f"--endpoints={new.targets[0]}", "member", "list")
        for member in new.members:
            assert keys_of(member.target) == keys
            assert f"started, {member.name}, {member.peer_url}, {member.client_url}" in listed
        check_watchers_notice(new.targets[1])
        new.wait_equal_hashes()


def check_watchers_notice(target: str) -> None:
    """A watch from a revision before the restore is told that it is gone; new ones are higher."""
    done = etcdctl(f"--endpoints={target}", "watch", "key000", f"--rev={KEYS}")
    assert "required revision has been compacted" in done.stderr + done.stdout
    put = json.loads(output_of(f"--endpoints={target}", "put", "after", "1", "-w", "json"))
    assert put["header"]["revision"] > BUMP


def test_B10_kvorum_snapshot_restores_stock_cluster(snapshot: Path, tmp_path: Path) -> None:
    """Ours restores each member, gives it back to stock's format, and stock's cluster starts."""
    with contextlib.closing(restored_cluster(snapshot, tmp_path, "stock3.5")) as new:
        for member in new.members:
            words = ("migrate", "--data-dir", str(member.data_dir), "--format", "etcd")
            done = etcdutl(*words, "--target-version", "3.5", "--force", cwd=tmp_path)
            assert done.returncode == 0, done.stderr
        new.start()
        new.wait_healthy()
        for target in new.targets:
            assert len(keys_of(target)) == KEYS
