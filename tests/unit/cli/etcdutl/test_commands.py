"""The commands on files of our own making. (Against stock: tests/interop/test_etcdutl_equal.py.)"""

import fcntl
import json
import signal
import subprocess
from pathlib import Path
from subprocess import PIPE

import pytest

from kvorum.datadir.hashkv import file_hash_kv
from kvorum.datadir.status import snapshot_status
from tests.support.datadir.files import make_database, make_snapshot, names_below
from tests.support.programs import start_program
from tests.support.rounds import slow
from tests.support.storage.old_files import make_old
from tests.unit.cli.etcdutl.runs import (
    COMMAND,
    DEADLINE_S,
    etcdutl,
    output_of,
    run_into,
)


def test_snapshot_status_matches_datadir_in_every_format(snapshot: Path) -> None:
    found = snapshot_status(snapshot)
    numbers = [found.hash, found.revision, found.total_keys, found.total_size_bytes]
    simple = output_of("snapshot", "status", snapshot).rstrip("\n").split(", ")
    assert simple[:3] == [f"{found.hash:x}", str(found.revision), str(found.total_keys)]
    shown = json.loads(output_of("snapshot", "status", snapshot, "-w", "json"))
    assert shown == dict(zip(["hash", "revision", "totalKey", "totalSize"], numbers, strict=True))
    fields = output_of("-wfields", "snapshot", "status", snapshot)
    names = ["Hash", "Revision", "Keys", "Size"]
    assert fields == "".join(f'"{n}" : {v}\n' for n, v in zip(names, numbers, strict=True))
    table = output_of("--write-out=table", "snapshot", "status", snapshot)
    assert "|   HASH   | REVISION | TOTAL KEYS | TOTAL SIZE |" in table


def test_hashkv_matches_datadir_in_every_format(snapshot: Path) -> None:
    found = file_hash_kv(snapshot, 60)
    numbers = [found.hash, found.hash_revision, found.compact_revision]
    rev = "--rev=60"
    assert output_of("hashkv", snapshot, rev) == ", ".join(map(str, numbers)) + "\n"
    assert json.loads(output_of("hashkv", snapshot, rev, "-w", "json")) == dict(
        zip(["hash", "hashRevision", "compactRevision"], numbers, strict=True)
    )
    names = ("Hash", "Hash revision", "Compact revision")
    assert output_of("hashkv", snapshot, rev, "-w", "fields") == "".join(
        f'"{name}" : {number}\n' for name, number in zip(names, numbers, strict=True)
    )
    table = output_of("hashkv", snapshot, rev, "-w", "table")
    assert "| HASH REVISION | COMPACT REVISION |" in table


@pytest.mark.parametrize(
    ("revision", "reason"),
    [
        (100_000, "mvcc: required revision is a future revision"),
        (1, "mvcc: required revision has been compacted"),
    ],
)
def test_hashkv_rejects_missing_revisions(snapshot: Path, revision: int, reason: str) -> None:
    done = etcdutl("hashkv", snapshot, f"--rev={revision}")
    assert (done.returncode, done.stdout, done.stderr) == (1, "", f"Error: {reason}\n")


def test_restored_directory_verifies_and_has_same_hash(snapshot: Path, data_dir: Path) -> None:
    assert output_of("verify", "--data-dir", data_dir) == f"{data_dir}: no problems found\n"
    database = data_dir / "member" / "snap" / "db"
    assert output_of("hashkv", database) == output_of("hashkv", snapshot)


def test_restore_logs_each_step_and_prints_nothing(snapshot: Path, tmp_path: Path) -> None:
    done = etcdutl(
        "snapshot", "restore", snapshot, "--data-dir", tmp_path / "d",
        "--bump-revision=1000", "--mark-compacted",
    )  # fmt: skip
    assert (done.returncode, done.stdout) == (0, "")
    messages = [line.split("\t")[3] for line in done.stderr.splitlines()]
    assert messages == [
        "restoring snapshot",
        "bumping latest revision",
        "marking revision compacted",
        "Trimming membership information from the backend...",
        "added member",
        "restored snapshot",
    ]


def test_bump_revision_requires_mark_compacted(snapshot: Path, tmp_path: Path) -> None:
    done = etcdutl(
        "snapshot", "restore", snapshot, "--data-dir", tmp_path / "d", "--bump-revision=9"
    )
    assert done.returncode == 1
    assert done.stderr.startswith("Error: --mark-compacted required if --revision-bump > 0")


def test_verify_names_corrupt_file(data_dir: Path) -> None:
    (log,) = (data_dir / "member" / "wal").glob("*.wal")
    with log.open("r+b") as file:
        file.seek(60)
        file.write(b"\xff")
    done = etcdutl("verify", "--data-dir", data_dir)
    assert done.returncode == 1
    assert str(log) in done.stdout
    assert done.stderr.endswith(f" found in {data_dir}\n")
    shown = json.loads(etcdutl("verify", "--data-dir", data_dir, "-w", "json").stdout)
    assert shown == {"dataDir": str(data_dir), "problems": done.stdout.splitlines()}


def test_defrag_keeps_every_row(snapshot: Path, data_dir: Path) -> None:
    database = data_dir / "member" / "snap" / "db"
    before = output_of("snapshot", "status", database).split(", ")[:3]
    done = etcdutl("defrag", "--data-dir", data_dir)
    assert (done.returncode, done.stdout) == (0, "")
    assert "\tfinished defragmenting directory\t" in done.stderr
    assert output_of("snapshot", "status", database).split(", ")[:3] == before


def test_defrag_rejects_non_data_directory(tmp_path: Path) -> None:
    done = etcdutl("defrag", "--data-dir", tmp_path)
    assert done.returncode == 1
    assert done.stderr.splitlines()[-1].startswith(
        f"Failed to defragment etcd data[{tmp_path}] (open {tmp_path}/member/snap/db: no such file"
    )


@pytest.mark.parametrize("command", ["defrag", "verify"])
def test_directory_in_use_is_rejected(command: str, data_dir: Path) -> None:
    with (data_dir / "member" / "snap" / "db").open("r+b") as database:
        fcntl.flock(database, fcntl.LOCK_EX)
        done = etcdutl(command, "--data-dir", data_dir)
    assert done.returncode == 1
    assert "is in use by a running member" in done.stderr


@pytest.mark.parametrize("limit", ["0", "1h"])
@pytest.mark.slow
def test_defrag_timeout_waits_for_lock(limit: str, data_dir: Path) -> None:
    with (data_dir / "member" / "snap" / "db").open("r+b") as database:
        fcntl.flock(database, fcntl.LOCK_EX)
        command = [*COMMAND, "defrag", f"--timeout={limit}", "--data-dir", str(data_dir)]
        with subprocess.Popen(command, stderr=PIPE, text=True) as process:
            assert "\tdefragmenting\t" in process.stderr.readline()
            with pytest.raises(subprocess.TimeoutExpired):
                process.wait(1.5)  # longer than without the flag
            fcntl.flock(database, fcntl.LOCK_UN)
            assert process.wait(DEADLINE_S) == 0, process.stderr.read()


@pytest.mark.parametrize("size_bytes", [1, 2**27, 2**40])
def test_snapshot_is_restored_with_any_map_size(
    size_bytes: int, snapshot: Path, tmp_path: Path
) -> None:
    target = tmp_path / "restored"
    flags = ("--data-dir", target, "--initial-memory-map-size", str(size_bytes))
    done = etcdutl("snapshot", "restore", snapshot, *flags)
    assert done.returncode == 0, done.stderr
    assert output_of("hashkv", target / "member" / "snap" / "db") == output_of("hashkv", snapshot)


def test_migrate_to_format_etcd_converts_old_data_once(snapshot: Path, data_dir: Path) -> None:
    database = make_old(data_dir / "member" / "snap" / "db")
    for message in ("converted the database", "already in etcd's format"):
        done = etcdutl("migrate", "--data-dir", data_dir, "--format", "etcd")
        assert (done.returncode, done.stdout) == (0, ""), done.stderr
        assert message in done.stderr
        assert output_of("hashkv", database) == output_of("hashkv", snapshot)
        assert output_of("verify", "--data-dir", data_dir).endswith("no problems found\n")


@pytest.mark.parametrize(
    ("flags", "code", "reason"),
    [
        (
            ["--target-version=3.5.1"],
            128,
            'wrong target version format, expected "X.Y", got "3.5.1"',
        ),
        (["--target-version=x"], 128, 'wrong target version format, expected "X.Y", got "x"'),
        (["--target-version=3.4"], 128, 'target version "3.4" not supported. Minimal "3.5"'),
        (
            ["--format=kvorum"],
            1,
            'unknown format "kvorum", expected: etcd. Kvorum starts on a directory of stock etcd as'
            " it is",
        ),
        ([], 1, 'required flag(s) "target-version" not set'),
    ],
)
def test_impossible_migration_is_rejected(
    flags: list[str], code: int, reason: str, data_dir: Path
) -> None:
    done = etcdutl("migrate", "--data-dir", data_dir, *flags)
    assert (done.returncode, done.stderr) == (code, f"Error: {reason}\n")


@pytest.mark.parametrize(
    ("words", "form"),
    [
        (["snapshot", "status", "f"], "xml"),
        (["hashkv", "f"], "xml"),
        (["verify", "--data-dir=d"], "table"),
        (["inspect", "wal", "d"], "fields"),
        (["inspect", "bucket", "f", "key"], "protobuf"),
    ],
)
def test_unsupported_output_format_is_rejected(words: list[str], form: str) -> None:
    done = etcdutl(*words, "-w", form)
    assert done.returncode == 4
    assert "output format" in done.stderr


@pytest.mark.parametrize(
    "words",
    [
        ["snapshot", "status", "FILE"],
        ["snapshot", "restore", "FILE", "--data-dir=r", "--skip-hash-check"],
        ["hashkv", "FILE"],
        ["inspect", "buckets", "FILE"],
        ["inspect", "bucket", "FILE", "key"],
        ["inspect", "wal", "FILE"],
        ["verify", "--data-dir=FILE"],
        ["defrag", "--data-dir=FILE"],
        ["migrate", "--data-dir=FILE", "--format=etcd"],
    ],
    ids=" ".join,
)
@pytest.mark.parametrize("content", [None, b"", b"\x1f\x8bzip", b"x" * 20_000, "folder", "secret"])
def test_invalid_file_prints_no_traceback(
    words: list[str], content: bytes | str | None, tmp_path: Path
) -> None:
    path = tmp_path / "FILE"
    if content == "folder":
        path.mkdir()
    elif content is not None:
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        path.chmod(0o000 if content == "secret" else 0o600)
    done = etcdutl(*words, cwd=tmp_path)
    assert done.returncode == 1
    assert done.stderr.splitlines()[-1].startswith(("Error: ", "Failed to defragment "))
    assert "Traceback" not in done.stderr
    assert not (tmp_path / "r").exists()


@pytest.mark.parametrize("number", [signal.SIGINT, *slow(signal.SIGTERM, signal.SIGHUP)])
def test_interrupted_restore_leaves_nothing_and_dies_of_the_signal(
    number: signal.Signals, tmp_path: Path
) -> None:
    database = make_database(tmp_path / "db", keys=10_000)
    snapshot = make_snapshot(database, tmp_path / "s.db")
    before = names_below(tmp_path)
    data_dir = tmp_path / "data"
    command = *COMMAND, "snapshot", "restore", str(snapshot), f"--data-dir={data_dir}"
    with start_program(*command, stderr=PIPE) as process:
        for line in process.stderr:
            if b"Trimming" in line:
                break
        process.send_signal(number)
        process.stderr.read()
        assert process.wait(DEADLINE_S) == -number
    assert names_below(tmp_path) == before


def test_ignored_signal_stays_ignored(snapshot: Path, tmp_path: Path) -> None:
    """`nohup etcdutl …` goes on when its terminal goes."""
    command = *COMMAND, "snapshot", "restore", str(snapshot), f"--data-dir={tmp_path / 'd'}"
    with start_program(
        "sh", "-c", 'trap "" HUP; exec "$@"', "sh", *command, stderr=PIPE
    ) as process:
        process.stderr.readline()
        process.send_signal(signal.SIGHUP)
        assert b"restored snapshot" in process.stderr.read()
        assert process.wait(DEADLINE_S) == 0


def test_full_disk_is_reported_without_traceback(snapshot: Path) -> None:
    """`/dev/full` stands for it: what is printed cannot be written."""
    with open("/dev/full", "wb") as full:
        outcome = run_into(full, *COMMAND, "inspect", "bucket", snapshot, "key")
    assert outcome == (6, "Error: write /dev/stdout: no space left on device\n")


def test_unwritable_directory_is_reported(snapshot: Path) -> None:
    done = etcdutl("snapshot", "restore", snapshot, "--data-dir", "/proc/nosuch/data")
    assert done.returncode == 1
    assert done.stderr.splitlines()[-1].startswith("Error: ")
