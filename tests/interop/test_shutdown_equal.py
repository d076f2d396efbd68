"""How a server process ends when it is told to: compared with stock 3.5.1."""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.servers import Server, free_port, server_command, start_server

TOLD = '"msg":"received signal; shutting down"'
GO_NAMES = {signal.SIGTERM: "terminated", signal.SIGINT: "interrupt"}


def end_by(server: Server, number: signal.Signals, pid: int) -> int:
    """Send a signal; returns the exit code, once the log has been seen to tell of the signal."""
    os.kill(pid, number)
    code = server.wait_exit()
    lines = [line for line in server.log_text().splitlines() if TOLD in line]
    assert len(lines) == 1, server.log_text()
    assert f'"signal":"{GO_NAMES[number]}"' in lines[0]
    return code


@pytest.mark.parametrize("kind", ["stock", "kvorum"])
@pytest.mark.parametrize("number", list(GO_NAMES), ids=lambda number: number.name)
def test_shutdown_by_signal_reraises_signal(kind: str, number: signal.Signals) -> None:
    with start_server(kind) as server:
        if kind == "stock":  # it serves clients before it handles signals
            notified = "notifying init daemon"
            server.wait_log(notified)
        assert end_by(server, number, server.pid) == -number


@pytest.mark.parametrize("kind", ["stock", "kvorum"])
def test_shutdown_while_waiting_for_peers_exits(kind: str) -> None:
    """One of two: there is nobody to elect a leader with. Stock does not say why it ends."""
    port = free_port()
    flags = [f"--initial-cluster=m1=http://127.0.0.1:{port},other=http://127.0.0.1:1"]
    with start_server(kind, peer_port=port, extra_flags=flags, wait=False) as server:
        server.wait_log("started remote peer")
        assert server.terminate() == -signal.SIGTERM


@contextlib.contextmanager
def first_process(kind: str) -> Iterator[tuple[Server, int]]:
    """A server that is the first process of a container, and its id as we see it."""
    with start_server(kind, wait=False) as server:
        server.stop()
        server.log_path.unlink()
        namespace = ["--pid", "--fork", "--kill-child"]
        if os.geteuid():
            namespace += ["--user", "--map-root-user"]
        server.command = ["unshare", *namespace, *server_command(kind)]
        server.start()
        server.wait_ready()
        if kind == "stock":  # it serves clients before it handles signals
            server.wait_log("notifying init daemon")
        (pid,) = Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split()
        yield server, int(pid)


@pytest.mark.parametrize("kind", ["stock", "kvorum"])
def test_shutdown_as_pid_1_exits_with_0(kind: str) -> None:
    """No signal would end it, so it cannot die of one as others do."""
    with first_process(kind) as (server, pid):
        assert end_by(server, signal.SIGTERM, pid) == 0
