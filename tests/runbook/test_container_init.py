"""As a container's first process, which gets only the signals that it handles, commands end."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.cluster import start_member
from tests.support.commands import output_of
from tests.support.ops_cli import STATE
from tests.support.params import extended
from tests.support.runbook.machine import NOT_HERE
from tests.support.servers import free_port, server_environment
from tests.support.waiting import wait_until

UNSHARE = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
DEADLINE_S = 60
TERMINATED = 128 + signal.SIGTERM
PATIENT = "--dial-timeout=10m --command-timeout=10m"


@dataclass
class Init:
    unshare: subprocess.Popen[bytes]
    log: Path

    def wait_for(self, text: str) -> None:
        wait_until(lambda: text in self.log.read_text(), self.log.read_text)

    def stop(self, number: int = signal.SIGTERM) -> int:
        parent = self.unshare.pid
        os.kill(int(Path(f"/proc/{parent}/task/{parent}/children").read_text()), number)
        code = self.unshare.wait(DEADLINE_S)
        assert "Traceback" not in self.log.read_text(), self.log.read_text()
        return code


@contextmanager
def as_init(line: str, directory: Path, *python_flags: str, stdout: int = -1) -> Iterator[Init]:
    if subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode:
        pytest.skip(NOT_HERE)
    program, *words = line.split()
    with (
        (directory / "log").open("wb") as log,
        subprocess.Popen(
            [*UNSHARE, sys.executable, *python_flags, "-m", f"kvorum.cli.{program}", *words],
            cwd=directory,
            env=server_environment(STATE),
            stdin=subprocess.PIPE,
            stdout=log if stdout < 0 else stdout,
            stderr=log,
        ) as process,
    ):
        try:
            yield Init(process, directory / "log")
        finally:
            process.kill()


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with start_member("kvorum") as member:
        output_of(f"--endpoints={member.target}", "put", "key", "value")
        yield member.target


@pytest.mark.parametrize(
    ("program", "number"),
    [
        ("etcd", signal.SIGTERM),
        ("etcdutl", signal.SIGTERM),
        extended("etcdctl", signal.SIGINT),
        extended("kvorum", signal.SIGHUP),
    ],
)
def test_signal_during_imports_ends_the_command(program: str, number: int, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")  # nobody writes to it, so the command cannot end by itself
    words = {
        "etcd": "--config-file=pipe",
        "etcdutl": "snapshot status pipe",
        "etcdctl": "--endpoints=127.0.0.1:1 put key",
        "kvorum": "pki show pipe",
    }[program]
    with as_init(f"{program} {words}", tmp_path, "-X", "importtime") as init:
        init.wait_for(" kvorum.cli\n")
        assert init.stop(number) == 128 + number


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("kvorum backup --once --store=.", TERMINATED),
        ("etcdctl get key", TERMINATED),
        ("etcdctl lock name", TERMINATED),
        extended("etcdctl elect name proposal", TERMINATED),
        extended("etcdctl elect --listen name", TERMINATED),
        extended("etcdctl watch key", TERMINATED),
        extended("etcdctl snapshot save file", TERMINATED),
        extended("etcdctl endpoint health", TERMINATED),
        extended("etcdctl lease keep-alive 1", TERMINATED),
        extended("etcdctl check perf", TERMINATED),
        extended("kvorum backup --store=.", 1),
        extended("kvorum console --listen=127.0.0.1:0", TERMINATED),
        extended("kvorum defrag", TERMINATED),
        extended("kvorum doctor", TERMINATED),
        extended("kvorum keys top", TERMINATED),
        extended("kvorum member remove m1", TERMINATED),
        extended("kvorum migrate", TERMINATED),
        extended("kvorum upgrade run", TERMINATED),
    ],
)
def test_sigterm_ends_a_command_whose_member_hangs(line: str, code: int, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(DEADLINE_S)
        flags = f"--endpoints=http://127.0.0.1:{silent.getsockname()[1]} {PATIENT}"
        with as_init(f"{line} {flags}", tmp_path) as init, silent.accept()[0]:
            assert init.stop() == code


@pytest.mark.parametrize(
    ("line", "ready", "code"),
    [
        ("etcdctl watch key --rev=1", "value", TERMINATED),
        ("etcd gateway start --listen-addr=127.0.0.1:{port}", "ready to proxy", TERMINATED),
        extended("etcd grpc-proxy start --listen-addr=127.0.0.1:{port}", "started gRPC", 0),
        extended("etcdctl lock held", "held/", 0),
        extended("etcdctl elect office proposal", "proposal", 0),
        extended("kvorum console --listen=127.0.0.1:{port}", "Kvorum console", 0),
        extended("kvorum backup --store=.", "stored 000001", 0),
    ],
)
def test_sigterm_ends_a_command_that_serves(
    line: str, ready: str, code: int, endpoint: str, tmp_path: Path
) -> None:
    with as_init(f"{line.format(port=free_port())} --endpoints={endpoint}", tmp_path) as init:
        init.wait_for(ready)
        assert init.stop() == code


@pytest.mark.extended
@pytest.mark.parametrize(
    ("line", "ready"),
    [
        (
            "etcd --listen-client-urls=http://127.0.0.1:{0} --listen-peer-urls=http://127.0.0.1:{1}"
            " --advertise-client-urls=http://127.0.0.1:{0}",
            "ready to serve",
        ),
        ("kvorum local-cluster --size=1 --client-ports={0} --peer-ports={1}", "Kvorum is ready"),
    ],
)
def test_sigterm_stops_members_with_code_0(line: str, ready: str, tmp_path: Path) -> None:
    with as_init(line.format(free_port(), free_port()), tmp_path) as init:
        init.wait_for(ready)
        assert init.stop() == 0


def test_lock_passes_sigterm_to_its_command_and_releases(endpoint: str, tmp_path: Path) -> None:
    (tmp_path / "job").write_text("trap 'exit 7' TERM; echo working; sleep 600 & wait")
    with as_init(f"etcdctl --endpoints={endpoint} lock --ttl=600 job sh job", tmp_path) as init:
        init.wait_for("working")
        assert init.stop() == 7
    assert not output_of(f"--endpoints={endpoint}", "get", "--prefix", "job/")


@pytest.mark.extended
@pytest.mark.parametrize(
    ("line", "ready", "code"),
    [
        ("etcdctl lock --ttl=600 held", "held/", TERMINATED),
        ("etcdctl elect office proposal", "proposal", TERMINATED),
        ("etcd grpc-proxy start --listen-addr=127.0.0.1:{port}", "started gRPC", 0),
        ("kvorum console --listen=127.0.0.1:{port}", "Kvorum console", 0),
        ("kvorum backup --store=.", "stored 000001", 1),
    ],
)
def test_sigterm_ends_a_command_whose_member_has_frozen(
    line: str, ready: str, code: int, tmp_path: Path
) -> None:
    with (
        start_member("kvorum") as member,
        as_init(f"{line.format(port=free_port())} --endpoints={member.target}", tmp_path) as init,
    ):
        init.wait_for(ready)
        os.kill(member.pid, signal.SIGSTOP)
        try:
            assert init.stop() == code
        finally:
            os.kill(member.pid, signal.SIGCONT)


def test_closed_pipe_ends_a_command_silently(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb"), as_init("etcdctl version", tmp_path, stdout=writer) as init:
        assert (init.unshare.wait(DEADLINE_S), init.log.read_text()) == (128 + signal.SIGPIPE, "")
