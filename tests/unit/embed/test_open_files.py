"""Clients that open connections cannot take the files that the member itself needs."""

import contextlib
import os
import shlex
import socket
import ssl
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.support.calls import Calls
from tests.support.servers import free_port, is_healthy, server_command, start_server

FILES_MAX = 200


def limited(folder: Path, soft: int, hard: int) -> str:
    """A server command whose process has these limits of open files."""
    script = folder / "etcd"
    command = shlex.join(server_command())
    script.write_text(f'#!/bin/sh\nulimit -Sn {soft}\nulimit -Hn {hard}\nexec {command} "$@"\n')
    script.chmod(0o700)
    return str(script)


@pytest.mark.slow
def test_idle_connections_leave_descriptors_for_member(tmp_path: Path) -> None:
    with (
        start_server(limited(tmp_path, FILES_MAX, FILES_MAX)) as server,
        contextlib.ExitStack() as idle,
    ):
        calls = Calls(server.target)
        calls.put(b"k", b"v")
        for _ in range(2 * FILES_MAX):
            idle.enter_context(socket.create_connection(("127.0.0.1", server.client_port)))
        defragment = calls.channel.unary_unary(
            "/etcdserverpb.Maintenance/Defragment",
            request_serializer=rpc.DefragmentRequest.SerializeToString,
            response_deserializer=rpc.DefragmentResponse.FromString,
        )
        defragment(rpc.DefragmentRequest(), timeout=60)
        assert len(os.listdir(f"/proc/{server.pid}/fd")) < FILES_MAX - 50
        idle.close()
        later = Calls(server.target)
        later.put(b"k", b"later")


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_idle_connections_lock_out_neither_peers_nor_probes(tmp_path: Path, scheme: str) -> None:
    metrics_port, command = free_port(), limited(tmp_path, FILES_MAX, FILES_MAX)
    flags = [f"--listen-metrics-urls=http://127.0.0.1:{metrics_port}", "--peer-auto-tls"]
    with (
        start_server(command, extra_flags=flags, peer_scheme=scheme) as server,
        contextlib.ExitStack() as idle,
    ):
        for port in [server.peer_port, metrics_port] * FILES_MAX:
            idle.enter_context(socket.create_connection(("127.0.0.1", port)))
        assert is_healthy(metrics_port, timeout_s=30)
        context = ssl._create_unverified_context()
        with urlopen(f"{server.peer_url}/version", timeout=30, context=context) as response:
            assert b"etcdserver" in response.read()
        assert len(os.listdir(f"/proc/{server.pid}/fd")) < FILES_MAX - 50


@pytest.mark.slow
def test_soft_file_limit_is_raised_to_hard_limit(tmp_path: Path) -> None:
    with start_server(limited(tmp_path, 100, 1000)) as server:
        limits = Path(f"/proc/{server.pid}/limits").read_text()
        (files,) = [line for line in limits.splitlines() if line.startswith("Max open files")]
        assert files.split()[3:5] == ["1000", "1000"]


@pytest.mark.slow
@pytest.mark.parametrize("files_max", [100, 150])
def test_too_low_file_limit_is_rejected(tmp_path: Path, files_max: int) -> None:
    with start_server(limited(tmp_path, files_max, files_max), wait=False) as server:
        assert server.wait_exit() == 1
        refusal = "file descriptor limit of etcd process is too low; please set higher"
        assert refusal in server.log_text()
        assert not server.data_dir.exists()
