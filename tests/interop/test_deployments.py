"""What templates and start scripts rely on: the process title, log texts, prepared directories."""

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum.ops.node.command_line import is_kvorum
from kvorum.ops.upgrade.process_lookup import Process
from tests.support.cluster import start_cluster
from tests.support.network.namespace import why_not
from tests.support.programs import run_program
from tests.support.servers import Server, free_port, server_environment, start_server
from tests.support.stock import require_stock


def etcdctl(server: Server, *words: str) -> str:
    command = [str(require_stock("3.6") / "etcdctl"), f"--endpoints={server.target}", *words]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_title_starts_with_etcd_and_the_command_line_stays_known() -> None:
    flags = ["--initial-cluster-token=a b", "--log-format", ""]
    script = str(Path(sys.executable).with_name("etcd"))
    with start_server(script, extra_flags=flags, env={"KEPT": "c d"}) as server:
        process = Process(Path(f"/proc/{server.pid}"))
        title = (process.directory / "cmdline").read_text().split("\0")
        assert title[: len(server.flags()) + 1] == ["etcd", *server.flags()]
        assert not any(title[len(server.flags()) + 1 :])
        assert (process.directory / "comm").read_text() == "etcd\n"
        assert process.args()[1:] == [script, *server.flags()]
        assert is_kvorum(process.args())
        assert process.variables()["KEPT"] == "c d"
        assert json.loads(server.request("/debug/vars").body)["cmdline"] == process.args()
        assert etcdctl(server, "put", "a", "1") == "OK\n"


def test_embedded_member_keeps_the_title_of_its_host(tmp_path: Path) -> None:
    program = """
import asyncio, pathlib
from kvorum.embed import Config, Member
async def main():
    any_port = ("http://127.0.0.1:0",)
    async with Member(Config(listen_client_urls=any_port, listen_peer_urls=any_port)):
        print(pathlib.Path("/proc/self/cmdline").read_text().split("\\0")[0])
asyncio.run(main())
"""
    words = [sys.executable, "-c", program]
    shown = subprocess.check_output(words, cwd=tmp_path, env=server_environment(), text=True)
    assert shown == f"{sys.executable}\n"


def test_member_serves_with_empty_and_zero_values() -> None:
    empty = ["log-format", "log-level", "metrics", "backend-bbolt-freelist-type"]
    zero = ["auth-token-ttl", "bcrypt-cost", "snapshot-count", "self-signed-cert-validity"]
    flags = [*(f"--{name}=" for name in empty), *(f"--{name}=0" for name in zero)]
    with start_server(extra_flags=flags) as server:
        etcdctl(server, "user", "add", "root:word")
        etcdctl(server, "auth", "enable")
        assert etcdctl(server, "--user=root:word", "put", "a", "1") == "OK\n"


def test_member_serves_with_a_request_limit_above_the_largest_http2_window() -> None:
    with start_server(extra_flags=[f"--max-request-bytes={8 << 30}"]) as server:
        assert etcdctl(server, "put", "a", "1") == "OK\n"


def test_wal_dir_that_is_a_link_stays_one_when_stock_takes_a_turn(tmp_path: Path) -> None:
    disk, link = tmp_path / "disk", tmp_path / "wal"
    (disk / "lost+found").mkdir(parents=True)
    (disk / "lost+found" / "#12").write_text("kept")
    link.symlink_to(disk)
    kinds = ["kvorum", str(require_stock("3.6").etcd), "kvorum"]
    peer_port = free_port()
    for count, kind in enumerate(kinds, 1):
        flags = [f"--wal-dir={link}"]
        data_dir = tmp_path / "data"
        with start_server(
            kind, data_dir=data_dir, peer_port=peer_port, extra_flags=flags
        ) as server:
            etcdctl(server, "put", f"key{count}", "value")
            assert len(etcdctl(server, "get", "--prefix", "key", "--keys-only").split()) == count
    assert link.is_symlink()
    assert list(disk.glob("*.wal"))
    assert (disk / "lost+found" / "#12").read_text() == "kept"


def test_wal_dir_may_be_a_mount_point(tmp_path: Path) -> None:
    if (reason := why_not()) is not None:
        pytest.skip(reason)
    disk, place = tmp_path / "disk", tmp_path / "wal"
    (disk / "lost+found").mkdir(parents=True)
    place.mkdir()
    mount = f'{shlex.join(["mount", "--bind", str(disk), str(place)])} && exec "$@"'
    mounted = ["unshare", "--mount", "sh", "-c", mount, "sh"]
    backup, restored = str(tmp_path / "backup.db"), tmp_path / "restored"
    with start_cluster((), wait=False) as cluster:
        server = cluster.members[cluster.add_server("kvorum", flags=[f"--wal-dir={place}"])]
        server.command = [*mounted, *server.command]
        server.restart()
        etcdctl(server, "put", "a", "1")
        etcdctl(server, "snapshot", "save", backup)
        server.stop()
        for file in filter(Path.is_file, disk.iterdir()):
            file.unlink()
        restore = [sys.executable, "-m", "kvorum.cli.etcdutl", "snapshot", "restore", backup]
        places = [f"--data-dir={restored}", f"--wal-dir={place}"]
        founding = [
            flag
            for flag in server.flags()
            if flag.startswith(("--name", "--initial-adv", "--initial-cluster="))
        ]
        run_program(*mounted, *restore, *places, *founding, check=True)
        assert sorted(Path(name).suffix or name for name in os.listdir(disk)) == [
            ".wal",
            "lost+found",
        ]
        server.data_dir = restored
        server.restart()
        assert etcdctl(server, "get", "a") == "a\n1\n"
    assert not os.listdir(place)
