"""What `make up` runs: a cluster of three that says how to use it, and keeps its data."""

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import grpc
import pytest

from tests.support.calls import Calls
from tests.support.make_up import END_S_MAX, KVORUM, read_welcome, run_up, start_up
from tests.support.programs import run_program
from tests.support.servers import free_port, is_healthy, server_environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[2]


def act(folder: Path, *words: str) -> str:
    """An action on the cluster, from another terminal."""
    done = _run_action(folder, words)
    assert done.returncode == 0, (done.stdout, done.stderr)
    return done.stdout


def act_refused(folder: Path, *words: str) -> str:
    """The error of an action that is refused."""
    done = _run_action(folder, words)
    assert (done.returncode, done.stdout) == (1, "")
    return done.stderr


def _run_action(folder: Path, words: Sequence[str]) -> subprocess.CompletedProcess[str]:
    return run_program(*KVORUM, f"--dir={folder}", *words)


def refusal(up: subprocess.Popen[str]) -> str:
    """What a start that is refused says of it; it says nothing else."""
    output, errors = up.communicate(timeout=END_S_MAX)
    assert (up.returncode, output) == (1, "")
    return errors


def command_line(pid: str) -> str:
    """Of a process; empty when it is gone, or waits for its parent to notice that it has ended."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_text()
    except OSError:
        return ""


def put(port: int, key: bytes) -> None:
    """Write a key; again, if the leader was lost on the way."""
    with Calls(f"127.0.0.1:{port}") as calls:

        def is_written() -> bool:
            with contextlib.suppress(grpc.RpcError):
                calls.put(key, b"v")
                return True
            return False

        wait_until(is_written)


def has(port: int, key: bytes) -> bool:
    with Calls(f"127.0.0.1:{port}") as calls:
        return bool(calls.get(key).count)


def test_make_up_runs_local_cluster() -> None:
    text = (ROOT / "Makefile").read_text()
    assert "kvorum local-cluster --dir=$(DATA) $(if $(PORTS),--client-ports=$(PORTS))\n" in text
    assert 'kvorum = "kvorum.cli.kvorum:main"' in (ROOT / "pyproject.toml").read_text()


def errors_of_make_up(venv: Path, python: str) -> list[str]:
    done = subprocess.run(
        ["make", f"VENV={venv}", f"PYTHON={python}", "up"],
        cwd=ROOT,
        env={"PATH": os.environ["PATH"]},  # without the variables of an outer make
        capture_output=True,
        text=True,
        timeout=END_S_MAX,
        check=False,
    )
    assert done.returncode != 0
    return done.stderr.splitlines()


def test_make_up_explains_first_install_and_its_failure(tmp_path: Path) -> None:
    (tmp_path / "venv").touch()  # no directory can be made there
    first, *rest = errors_of_make_up(tmp_path / "venv", sys.executable)
    assert first.startswith(f"Making {tmp_path}/venv and installing Kvorum there.")
    assert any("Making the virtual environment failed." in line for line in rest)


def test_make_up_refuses_an_old_python_and_its_environment(tmp_path: Path) -> None:
    venv = tmp_path / "venv"
    assert errors_of_make_up(venv, "false")[0].startswith("Kvorum needs Python 3.15 or newer")
    assert not venv.exists()
    (venv / "bin").mkdir(parents=True)
    (venv / "bin/python").symlink_to("/bin/false")
    assert "Remove it, then run make again." in errors_of_make_up(venv, sys.executable)[0]
    assert (venv / "bin/python").exists()


def test_local_cluster_prints_usage_and_stops_on_sigint(tmp_path: Path) -> None:
    ports = [free_port() for _ in range(6)]
    for _ in range(2):  # the second time on the data of the first
        with run_up(tmp_path, ports) as up:
            told = read_welcome(up)
            assert told.startswith("Kvorum is ready: 3 members ")
            assert all(is_healthy(port) for port in ports[:3])
            put(ports[0], b"k")
            up.send_signal(signal.SIGINT)
            rest = up.stdout.read()
            assert up.wait(END_S_MAX) == 0
        endpoints = ",".join(f"http://127.0.0.1:{port}" for port in ports[:3])
        assert f"export ETCDCTL_ENDPOINTS={endpoints}\n" in told
        assert f"export PATH={Path(sys.executable).parent}:$PATH\n" in told
        for action in ("kill 2", "restart 2", "replace 2", "status"):
            assert f"kvorum local-cluster --dir={tmp_path} {action}" in told
        assert rest.endswith("Stopped.\n")
        assert not any(is_healthy(port) for port in ports[:3])
    assert (tmp_path / "m1" / "member" / "wal").is_dir()


@pytest.mark.extended
def test_local_cluster_kills_restarts_and_replaces_members(
    tmp_path: Path,
) -> None:
    ports = [free_port() for _ in range(6)]
    with run_up(tmp_path, ports) as up:
        read_welcome(up)
        put(ports[0], b"before")
        assert act(tmp_path, "kill", "2") == "m2 was killed\n"
        put(ports[2], b"without m2")
        header, *states = act(tmp_path, "status").splitlines()
        assert header.split()[:4] == ["NAME", "CLIENT", "URL", "STATUS"]
        assert [" stopped" in line for line in states] == [False, True, False]
        assert sum(" leader " in line for line in states) == 1

        assert act(tmp_path, "restart", "2").startswith("m2 is serving again on ")
        assert has(ports[1], b"without m2")

        told = act(tmp_path, "replace", "3")
        assert re.search(r"ETCDCTL_ENDPOINTS=\S+ etcdctl member remove [0-9a-f]+\n", told)
        assert f"member add m3 --peer-urls=http://127.0.0.1:{ports[5]}\n" in told
        assert has(ports[2], b"before")
        put(ports[2], b"by the new one")
        assert has(ports[0], b"by the new one")
        assert "ready to serve client requests" in act(tmp_path, "logs", "3")
        assert act(tmp_path, "stop", "1") == "m1 has stopped\n"
    pids = [path.read_text() for path in tmp_path.glob("*.pid")]
    assert len(pids) == 3
    assert not any(str(tmp_path) in command_line(pid) for pid in pids)


@pytest.mark.extended
def test_local_cluster_rejects_second_start_in_same_directory(tmp_path: Path) -> None:
    ports = [free_port() for _ in range(6)]
    with run_up(tmp_path, ports) as up:
        read_welcome(up)
        with run_up(tmp_path, ports) as second:
            errors = refusal(second)
        assert errors.startswith(f"Error: the cluster in {tmp_path} is running: m1 is process ")
        assert all(is_healthy(port) for port in ports[:3])
        assert run_told([errors.split("`")[1]]) == "stopped: m1, m2, m3\n"


def test_local_cluster_reports_port_in_use(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        ports = [port, *(free_port() for _ in range(5))]
        with run_up(tmp_path, ports) as up:
            errors = refusal(up)
    assert errors.startswith(f"Error: cannot bind port {port} of 127.0.0.1")
    assert "`make up PORTS=" in errors


def test_local_cluster_of_one_rejects_replace_and_stops(
    tmp_path: Path,
) -> None:
    port, peer_port = free_port(), free_port()
    at = f"--dir={tmp_path}"
    ports = [f"--client-ports={port}", f"--peer-ports={peer_port}"]
    with start_up(at, "--size=1", *ports) as up:
        told = read_welcome(up)
        assert "the others keep serving" not in told
        assert " replace " not in told
        assert "m1 is the only member" in act_refused(tmp_path, "replace", "1")
        assert is_healthy(port)
        assert act(tmp_path, "stop") == "stopped: m1\n"
        assert not is_healthy(port)


@pytest.mark.extended
def test_local_cluster_reports_missing_quorum(tmp_path: Path) -> None:
    ports = [free_port() for _ in range(6)]
    with run_up(tmp_path, ports) as up:
        read_welcome(up)
        assert act(tmp_path, "stop", "1") == "m1 has stopped\n"
        assert "a quorum must run without it (1 of 3 running)" in act_refused(
            tmp_path, "replace", "2"
        )
        assert is_healthy(ports[1])
        act(tmp_path, "stop")
        told = act_refused(tmp_path, "restart", "1")
        assert "m1 has started and is waiting for quorum: 1 of 3 members are running" in told
        assert act(tmp_path, "restart", "2").startswith("m2 is serving again on ")


@pytest.mark.extended
def test_local_cluster_stops_on_sighup_and_reports_a_failed_start(tmp_path: Path) -> None:
    ports = [free_port() for _ in range(6)]
    with run_up(tmp_path, ports) as up:
        read_welcome(up)
        # Twice, as `make` passes it on: the second one must not break off the stopping.
        for _ in range(2):
            up.send_signal(signal.SIGHUP)
        up.wait(END_S_MAX)
        assert not any(is_healthy(port) for port in ports[:3])
        assert act(tmp_path, "stop") == "stopped: none, no member was running\n"
    with socket.create_server(("127.0.0.1", ports[1])), run_up(tmp_path, ports) as up:
        errors = refusal(up)
    assert errors.startswith("Error: m2 did not start. The end of ")
    assert "address already in use" in errors
    assert not any(is_healthy(port) for port in ports[:3])


@pytest.mark.extended
def test_local_cluster_restarts_without_removed_member(tmp_path: Path) -> None:
    ports = [free_port() for _ in range(6)]
    with run_up(tmp_path, ports) as up:
        read_welcome(up)
        act(tmp_path, "kill", "3")
        remove = [*KVORUM[:-1], "member", "remove", "m3", f"--endpoints=127.0.0.1:{ports[0]}"]
        subprocess.run(remove, env=server_environment(), timeout=END_S_MAX, check=True)
    with run_up(tmp_path, ports) as up:
        told = read_welcome(up)
        assert told.startswith("Kvorum is ready: 2 members ")
        again = f"kvorum local-cluster --dir={tmp_path} replace 3\n"
        assert f"m3 was removed from the cluster. For a new member in its place:\n  {again}" in told
        put(ports[0], b"without m3")
        assert "`replace 3` starts a new member" in act_refused(tmp_path, "restart", "3")
        assert act(tmp_path, "replace", "3").startswith("m3 was replaced")
        assert has(ports[2], b"without m3")


@pytest.mark.extended
def test_local_cluster_with_tls_requires_client_certificate(tmp_path: Path) -> None:
    ports = [free_port() for _ in range(6)]
    with run_up(tmp_path, ports, "--tls") as up:
        told = read_welcome(up)
        exports = [line for line in told.splitlines() if " export ETCDCTL_" in line]
        assert len(exports) == 4
        for command, expected in (
            ("\n".join(line for line in told.splitlines() if "  etcdctl " in line), "\nhello\n"),
            (told.partition("curl ")[1] + told.partition("curl ")[2].partition("\n")[0], "true"),
        ):
            assert expected in run_told([*exports, command])
        assert act(tmp_path, "replace", "2").count("ETCDCTL_CACERT=") == 2
        assert " leader " in act(tmp_path, "status")
        with pytest.raises(subprocess.CalledProcessError):
            run_told([exports[0], f"curl --insecure https://127.0.0.1:{ports[0]}/health"])
    with run_up(tmp_path, ports) as up:  # it is secured still
        assert "https://" in read_welcome(up)


def run_told(lines: Sequence[str]) -> str:
    """Run what the cluster said that one can do."""
    programs = Path(sys.executable).parent
    return run_program(
        "/bin/sh", "-ec", "\n".join(lines), check=True, env={"PATH": f"{programs}:/usr/bin:/bin"}
    ).stdout
