"""Backups and rescues where the cluster has users, and the machine has other users."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.backups import keys_in
from tests.support.cluster import start_cluster
from tests.support.commands import output_of
from tests.support.ops_cli import DEADLINE_S, FAILED, REFUSED, WRONG_USE, answer_of, kvorum
from tests.support.stock import ALONE_FLAGS
from tests.support.waiting import wait_until

VERSION_ROW = b"clusterVersion3.5.0"
ONLY_SOCKET_FILES = """\
import sys
def check(event, details):
    assert event != "socket.bind" or details[1][0] == "/", details
sys.addaudithook(check)
"""
OWNER = (77, 78)


def test_recovery_works_with_auth_enabled(tmp_path: Path) -> None:
    with start_cluster(["kvorum3.5"], flags=["--bcrypt-cost=4"]) as cluster:
        at, data_dir = f"--endpoints={cluster.endpoints[0]}", cluster.members[0].data_dir
        for words in ("put k v", "user add root:pw", "user add alice:pw", "auth enable"):
            output_of(at, *words.split())
        done = kvorum("backup", at, f"--store={tmp_path}", "--dry-run", "--user=alice:pw")
        assert (done.returncode, "with the root role" in done.stderr) == (FAILED, True)

        output_of(at, "--user=root:pw", "member", "add", "lost", "--peer-urls=http://127.0.0.1:1")
        done = kvorum("recover-quorum", at, "--user=root:pw", "--dial-timeout=1s")
        assert "--data-dir=DIR` works without it" in done.stderr
        cluster.kill(0)
        answer_of("restore", f"--from-data-dir={data_dir}", f"--save-snapshot={tmp_path / 'db'}")
    assert len(keys_in(tmp_path / "db")) == 1


def test_restore_for_kubernetes_checks_source_first() -> None:
    done = kvorum("restore", "--from-data-dir=missing", "--data-dir=x", "--kubernetes")
    assert (done.returncode, "1/7" in done.stderr) == (WRONG_USE, False)


@pytest.fixture
def of_stock() -> Iterator[Path]:
    """The directory of a stopped stock member."""
    with start_cluster(["stock3.5"], flags=ALONE_FLAGS) as cluster:
        database = cluster.members[0].data_dir / "member" / "snap" / "db"
        wait_until(lambda: VERSION_ROW in database.read_bytes(), "the cluster has its version")
        cluster.stop(0)
        yield cluster.members[0].data_dir


def test_recover_quorum_rejects_38_data_dir_unchanged(of_stock: Path) -> None:
    database = of_stock / "member" / "snap" / "db"
    content = database.read_bytes().replace(VERSION_ROW, b"clusterVersion3.8.0")
    database.write_bytes(content)
    before = set(of_stock.parent.rglob("*"))
    done = kvorum("recover-quorum", f"--data-dir={of_stock}")
    assert (done.returncode, "once with --force-new-cluster" in done.stderr) == (REFUSED, True)
    assert (set(of_stock.parent.rglob("*")), database.read_bytes()) == (before, content)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root works on the files of another user")
def test_recovery_opens_no_port_and_keeps_file_owner(
    of_stock: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for path in (of_stock, *of_stock.rglob("*")):
        os.chown(path, *OWNER)
    (hooks := tmp_path / "hooks").mkdir()
    (hooks / "sitecustomize.py").write_text(ONLY_SOCKET_FILES)
    (tmp_path / "ctypes.py").write_text("raise SystemExit('a stranger left this here')")
    monkeypatch.setenv("PYTHONPATH", str(hooks), prepend=os.pathsep)
    for words in (
        ["restore", f"--from-data-dir={of_stock}", "--save-snapshot=db"],
        ["recover-quorum", f"--data-dir={of_stock}"],
    ):
        program = [sys.executable, "-P", "-m", "kvorum.cli.kvorum"]
        subprocess.run([*program, *words], cwd=tmp_path, timeout=DEADLINE_S, check=True)
    found = map(os.stat, of_stock.parent.glob(f"{of_stock.name}*/**/*"))
    assert {(one.st_uid, one.st_gid) for one in found} == {OWNER}
