"""Users, roles and what they permit go along: into directories, backups, and back."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.interop.auth_matrix import PASSWORD, Step, Target
from tests.interop.params import extended
from tests.servers import Server, server_command, server_environment, start_server
from tests.stock import BinDir, require_stock_35, require_stock_36

DENIED = "PERMISSION_DENIED: etcdserver: permission denied"
STOCK = {"3.5": require_stock_35, "3.6": require_stock_36}
COMMAND_S = 60.0
READ, HIDDEN = (
    Step("", "/etcdserverpb.KV/Range", rpc.RangeRequest(key=key), rpc.RangeResponse)
    for key in (b"a1", b"b1")
)


def check_users(server: Server) -> None:
    """Those of the matrix are there, and may do what they may."""
    target = Target(server.target)
    assert target.answer(READ) == "INVALID_ARGUMENT: etcdserver: user name is empty"
    reader = target.token("reader")
    assert (target.answer(READ, reader), target.answer(HIDDEN, reader)) == ("ok", DENIED)
    assert target.answer(HIDDEN, target.token("root")) == "ok"
    target.close()


def run_as(server: Server, kind: str, *flags: str) -> None:
    server.command, server.extra_flags = server_command(kind), ["--bcrypt-cost=4", *flags]
    server.restart()


@pytest.mark.parametrize("version", STOCK)
def test_adoption_round_trip_keeps_users(version: str) -> None:
    stock = str(STOCK[version]().etcd)
    with start_server(stock, extra_flags=["--bcrypt-cost=4"]) as server:
        target = Target(server.target)
        target.prepare()
        target.close()
        server.terminate()
        run_as(server, "kvorum", f"--emulated-version={version}", "--leave-format=etcd")
        check_users(server)
        target = Target(server.target)
        target.auth("UserAdd", target.token("root"), name="new", password=PASSWORD)
        target.close()
        server.terminate()
        run_as(server, stock)
        check_users(server)
        target = Target(server.target)
        target.token("new")
        target.close()


def run(command: Sequence[str | Path]) -> None:
    environment = {**server_environment(), "ETCDCTL_API": "3", "PATH": os.defpath}
    done = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=COMMAND_S, check=False
    )
    assert done.returncode == 0, (command, done.stderr)


@pytest.mark.parametrize("version", [extended("3.5"), "3.6"])
@pytest.mark.parametrize("source", ["kvorum", "stock"])
def test_snapshot_restore_across_implementations_keeps_users(
    source: str, version: str, tmp_path: Path
) -> None:
    folder: BinDir = STOCK[version]()
    kinds = {"kvorum": "kvorum", "stock": str(folder.etcd)}
    tools: dict[str, tuple[list[str | Path], list[str | Path]]] = {
        "kvorum": (
            [sys.executable, "-m", "kvorum.cli.etcdctl"],
            [sys.executable, "-m", "kvorum.cli.etcdutl"],
        ),
        "stock": ([folder.etcdctl], [folder.etcdutl]),
    }
    other = "stock" if source == "kvorum" else "kvorum"
    backup, data = tmp_path / "backup", tmp_path / "data"
    flags = {"kvorum": [f"--emulated-version={version}"], "stock": []}
    with start_server(kinds[source], extra_flags=["--bcrypt-cost=4", *flags[source]]) as server:
        target = Target(server.target)
        target.prepare()
        target.close()
        asked = [f"--endpoints={server.target}", f"--user=root:{PASSWORD}"]
        run([*tools[source][0], *asked, "snapshot", "save", backup])
    with start_server(kinds[other], wait=False, extra_flags=["--bcrypt-cost=4"]) as server:
        server.kill9()  # it was there for its ports
        names = [f"--name={server.name}", f"--initial-advertise-peer-urls={server.peer_url}"]
        cluster = f"--initial-cluster={server.name}={server.peer_url}"
        run(
            [*tools[other][1], "snapshot", "restore", backup, f"--data-dir={data}", *names, cluster]
        )
        server.data_dir = data
        run_as(server, kinds[other], *flags[other])
        check_users(server)
