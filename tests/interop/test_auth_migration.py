"""Users, roles and what they permit go along: into directories, backups, and back."""

from pathlib import Path

import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.support.cluster import start_member
from tests.support.commands import etcdutl_output, output_of
from tests.support.interop.auth_matrix import DENIED, PASSWORD, Target, secured, step
from tests.support.params import extended
from tests.support.programs import run_program
from tests.support.servers import Server, server_command
from tests.support.stock import require_stock

READ, HIDDEN = (step("KV/Range", rpc.RangeRequest(key=key)) for key in (b"a1", b"b1"))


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


@pytest.mark.parametrize("version", ["3.5", "3.6"])
def test_adoption_round_trip_keeps_users(version: str) -> None:
    stock = str(require_stock(version).etcd)
    with secured(f"stock{version}") as (server, _):
        server.terminate()
        run_as(server, "kvorum", f"--emulated-version={version}")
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


@pytest.mark.parametrize("version", [extended("3.5"), "3.6"])
@pytest.mark.parametrize("source", ["kvorum", "stock"])
def test_snapshot_restore_across_implementations_keeps_users(
    source: str, version: str, tmp_path: Path
) -> None:
    backup, data_dir = str(tmp_path / "backup"), f"--data-dir={tmp_path / 'data'}"
    client = "kvorum" if source == "kvorum" else f"stock{version}"
    with secured(source + version) as (server, _):
        flags = f"--endpoints={server.target}", f"--user=root:{PASSWORD}"
        output_of(*flags, "snapshot", "save", backup, client=client)
    restore = "snapshot", "restore", backup, data_dir
    if source == "kvorum":
        run_program(require_stock(version).etcdutl, *restore, check=True)
    else:
        etcdutl_output(*restore)
    other = "stock" if source == "kvorum" else "kvorum"
    with start_member(other + version, data_dir) as server:
        check_users(server)
