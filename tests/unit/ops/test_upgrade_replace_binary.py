"""Any user can start a process that looks like a member. Root must give it nothing."""

import os
import select
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvorum.ops.operation.errors import RefusedError
from kvorum.ops.upgrade.process_lookup import find_process
from kvorum.ops.upgrade.replace_binary import TargetBinary, prepare
from kvorum.ops.upgrade.swaps import BinarySwap
from kvorum.proto.etcdserver_pb2 import Metadata
from kvorum.proto.versions import Version

OTHER_USER = 77
DEADLINE_S = 60
pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root exchanges processes of other users"),
    # A successor outlives the command that starts it.
    pytest.mark.filterwarnings("ignore:subprocess .* is still running:ResourceWarning"),
]


def next_line(process: subprocess.Popen[bytes]) -> bytes:
    assert select.select([process.stderr], [], [], DEADLINE_S)[0]
    return process.stderr.readline()


@contextmanager
def impostor(directory: Path, user: int) -> Iterator[subprocess.Popen[bytes]]:
    """It writes a stranger's log. Its output is a file of root, which it may only read."""
    home = directory / "home"
    home.mkdir()
    (home / "python").symlink_to("/bin/sh")
    (home / "0.wal").write_bytes(Metadata(NodeID=1, ClusterID=os.getpid()).SerializeToString())
    (home / "0.wal").chmod(0o600)
    os.chown(home / "0.wal", OTHER_USER, OTHER_USER)
    (directory / "passwd").touch()
    become = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"]
    script = "exec 3>>0.wal; echo intruder 2>/dev/null; echo $(id -u; ls *.wal) >&2; read line"
    with (
        (directory / "passwd").open() as output,
        subprocess.Popen(
            [*become, "./python", "-c", script],
            cwd=home,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=subprocess.PIPE,
        ) as process,
    ):
        assert next_line(process) == b"%d 0.wal\n" % user
        yield process


def swap_in(directory: Path) -> BinarySwap:
    process = find_process(os.getpid(), 1)
    assert process is not None
    return prepare(process, TargetBinary(Version(3, 6, 0), "", "", directory / "no manifest"))


def test_successor_gains_no_write_access(tmp_path: Path) -> None:
    with impostor(tmp_path, OTHER_USER) as process:
        swap_in(tmp_path).apply()
        assert next_line(process) == b"77 0.wal\n"
    assert (tmp_path / "passwd").read_text() == ""


def test_symlink_does_not_redirect_successor(tmp_path: Path) -> None:
    with impostor(tmp_path, OTHER_USER) as process:
        swap = swap_in(tmp_path)
        (tmp_path / "home").rename(tmp_path / "moved")
        (tmp_path / "home").symlink_to("/")
        swap.apply()
        assert next_line(process) == b"77 0.wal\n"


def test_root_process_with_another_users_wal_is_rejected(tmp_path: Path) -> None:
    """A stranger gets such a process from a setuid program, and chooses its words."""
    with impostor(tmp_path, 0), pytest.raises(RefusedError, match="does not own its WAL"):
        swap_in(tmp_path)


def test_replace_works_without_os_pidfd_functions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    with impostor(tmp_path, OTHER_USER) as process:
        swap_in(tmp_path).apply()
        assert next_line(process) == b"77 0.wal\n"
    assert process.returncode == -signal.SIGTERM
