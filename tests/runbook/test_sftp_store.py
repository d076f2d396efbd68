"""The SFTP store against OpenSSH's server."""

import os
import random
import signal
import sys
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from kvorum.ops.backup.stores import deadlines, ssh
from kvorum.ops.backup.stores.errors import StoreError
from kvorum.ops.backup.stores.sftp import SftpStore
from kvorum.ops.backup.stores.store import digest_of, open_store
from tests.runbook import remote_stores
from tests.runbook.remote_stores import SSHD, sftp_server
from tests.support.packages import needs
from tests.support.seeds import SEED

pytestmark = [
    pytest.mark.skipif(not Path(SSHD).exists(), reason="install Debian's openssh-server"),
    needs("paramiko"),
]
SERVER = """\
#!/bin/sh
echo $$ > {folder}/pid
[ -e {folder}/mute ] && exec cat 3>&1 > /dev/null
[ -e {folder}/limit ] && trap '' XFSZ && ulimit -f 1
exec /usr/lib/openssh/sftp-server -e -l DEBUG1 2>> {folder}/requests
"""


@pytest.fixture
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """A store whose server logs its requests, and obeys the files `mute` and `limit`."""
    script = tmp_path / "server"
    script.write_text(SERVER.format(folder=tmp_path))
    script.chmod(0o700)
    config = remote_stores.SSHD_CONFIG.replace("internal-sftp", str(script))
    monkeypatch.setattr(remote_stores, "SSHD_CONFIG", config)
    with sftp_server(tmp_path) as (store_url, env, _):
        for name, value in env.items():
            monkeypatch.setenv(name, value)
        yield store_url


def test_sftp_follows_the_ssh_configuration(url: str, tmp_path: Path) -> None:
    folder = tmp_path / "home" / ".ssh"
    (folder / "config").rename(folder / "included")
    known = (folder / "known_hosts").read_text()
    (folder / "known_hosts").unlink()
    (folder / "hosts").write_text(f"@cert-authority *.invalid {known.partition(' ')[2]}{known}")
    (folder / "config").write_text(
        f"IdentityFile {folder}/absent\nUserKnownHostsFile {folder}/hosts\nRequestTTY force\n"
        f"Include {folder}/included\n"
        f"Host vault\n ProxyCommand {sys.executable} {folder}/proxy.py %h %p\n"
    )
    (folder / "proxy.py").write_text(
        "import os, select, socket, sys\n"
        "open(__file__ + '.used', 'w').close()\n"
        "server = socket.create_connection(sys.argv[1:])\n"
        "while data := os.read(ready := select.select([0, server.fileno()], [], [])[0][0], 9999):\n"
        "    os.write(1 if ready else server.fileno(), data)\n"
    )
    assert open_store(url).names() == []
    assert (folder / "proxy.py.used").exists()


def test_sftp_put_syncs_before_the_rename_and_keeps_one_connection(
    url: str, tmp_path: Path
) -> None:
    content = random.Random(SEED).randbytes(5 << 20)
    (tmp_path / "source").write_bytes(content)
    store = open_store(url)
    store.put("a/file", tmp_path / "source")
    requests = (tmp_path / "requests").read_text()
    before, after = requests.split("posix-rename old")
    assert f'fsync "{tmp_path}/store/a/file.' in before
    assert f'fsync "{tmp_path}/store/a"' in after
    assert digest_of(store, "a/file") == sha256(content).hexdigest()
    store.put("ab/file", tmp_path / "user.pub")
    assert (store.names("a"), store.names("missing")) == (["a/file"], [])
    assert store.sizes("a") == {"a/file": len(content)}
    with store.open("a/file") as file:
        assert file.seek(0, 2) == len(content)
    store.remove("a/file")
    assert store.names() == ["ab"]
    assert (tmp_path / "requests").read_text().count("session opened") == 1


def test_sftp_fsync_gets_time_for_the_whole_file(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "source").write_bytes(bytes(10 * deadlines.BYTES_PER_S_MIN))
    store, fsync, timeouts_s = open_store(url), SftpStore._fsync, []

    def note_timeout(self: SftpStore, ftp: Any, file: Any) -> None:
        timeouts_s.append(ftp.get_channel()._socket.gettimeout())
        fsync(self, ftp, file)

    monkeypatch.setattr(SftpStore, "_fsync", note_timeout)
    store.put("file", tmp_path / "source")
    assert timeouts_s == [40, ssh.TIMEOUT_S], "the file's, and then the directory's"
    assert deadlines.last_step_s(1 << 30) == 15 * 60


def test_sftp_failed_write_leaves_no_file(url: str, tmp_path: Path) -> None:
    (tmp_path / "limit").touch()
    (tmp_path / "source").write_bytes(bytes(100_000))
    with pytest.raises(StoreError):
        open_store(url).put("a/file", tmp_path / "source")
    assert not list((tmp_path / "store" / "a").iterdir())


def test_sftp_reconnects_after_a_timeout(url: str, tmp_path: Path) -> None:
    store = open_store(url)
    assert store.names() == []
    (connection,) = store._idle  # type: ignore[attr-defined]
    connection.get_channel()._socket.settimeout(0.2)
    server = int((tmp_path / "pid").read_text())
    os.kill(server, signal.SIGSTOP)
    try:
        with pytest.raises(StoreError, match="no response"):
            store.names()
    finally:
        os.kill(server, signal.SIGCONT)
    assert store.names() == []


def test_sftp_server_that_never_greets_times_out_and_recovers(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "mute").touch()
    store = open_store(url, may_be_down=True)
    with monkeypatch.context() as patch:
        patch.setattr(ssh, "TIMEOUT_S", 1.5)
        with pytest.raises(StoreError, match="no response"):
            store.names()
    (tmp_path / "mute").unlink()
    assert store.names() == []


def test_sftp_missing_folder_is_not_an_empty_store(url: str) -> None:
    store = open_store(f"{url}/missing")
    for folder in ("", "a"):
        with pytest.raises(StoreError, match="no such directory"):
            store.names(folder)
