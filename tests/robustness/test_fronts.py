"""Front processes, their member and their clients are mistreated."""

from __future__ import annotations

import contextlib
import os
import re
import resource
import select
import signal
import socket
import ssl
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum.proto import rpc_pb2 as rpc
from tests.certificates import Certificates, Pair
from tests.cluster import wait_for
from tests.interop.test_front_processes import DEADLINE_S, FRONT, are_gone, fronts_of, handled
from tests.robustness.calls import Calls
from tests.robustness.raw_http2 import RawHttp2, grpc_frame
from tests.servers import Server, free_port, is_healthy, start_server

ONE_FRONT = ["--front-processes=1"]
RANGE = "/etcdserverpb.KV/Range"
MB = 1_000_000
GET_LARGE = grpc_frame(rpc.RangeRequest(key=b"large").SerializeToString())


@pytest.fixture
def server() -> Iterator[Server]:
    with start_server(extra_flags=ONE_FRONT) as server:
        yield server
        assert server.returncode is None, server.log_text()
        assert not re.findall(r'(?s)(?:"level":"error"|Traceback).{,1000}', server.log_text())


@pytest.fixture
def front(server: Server) -> int:
    (pid,) = fronts_of(server.pid)
    return pid


@pytest.fixture
def calls(server: Server) -> Iterator[Calls]:
    with Calls(server.target) as calls:
        calls.put(b"large", b"v" * MB)
        yield calls


@contextlib.contextmanager
def frozen(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def files_of(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/fd"))


def wait_for_files(pid: int, count: int) -> None:
    wait_for(lambda: files_of(pid) <= count or None, DEADLINE_S, "files stay open")


def connect(server: Server, initial_window: int | None = None) -> RawHttp2:
    client = RawHttp2(server.client_port, initial_window=initial_window)
    client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return client


def test_plain_requests_leave_no_file_open(server: Server, front: int) -> None:
    before = files_of(front)
    for _ in range(10):
        assert is_healthy(server.client_port)  # the client closes first
        handled(server, "Put")  # the member does
    wait_for_files(front, before)


@pytest.mark.slow
def test_a_client_that_was_sent_away_cannot_keep_its_place(server: Server, front: int) -> None:
    before = files_of(front)
    with contextlib.ExitStack() as stack:
        for _ in range(5):
            address = (server.host, server.client_port)
            client = stack.enter_context(socket.create_connection(address, DEADLINE_S))
            client.sendall(b"nonsense\r\n\r\n")
            assert client.recv(1000).startswith(b"HTTP/1.1 400")
        wait_for_files(front, before)


def test_a_member_without_a_free_file_loses_only_the_new_connection(
    server: Server, front: int
) -> None:
    limits = resource.prlimit(server.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
    assert not is_healthy(server.client_port)
    resource.prlimit(server.pid, resource.RLIMIT_NOFILE, limits)
    server.wait_ready()
    assert fronts_of(server.pid) == [front]


def fronts_begin_with(statement: str, folder: Path) -> dict[str, str]:
    """The environment in which a front runs a statement before it imports anything."""
    (folder / "sitecustomize.py").write_text(
        f"import os, signal, sys\nif {FRONT!r} in sys.orig_argv:\n    {statement}\n"
    )
    return {"PYTHONPATH": os.pathsep.join([str(folder), str(Path(rpc.__file__).parents[2])])}


def test_a_front_that_is_starting_does_not_keep_a_killed_members_port(tmp_path: Path) -> None:
    env = fronts_begin_with("signal.pause()", tmp_path)
    with start_server(extra_flags=ONE_FRONT, env=env, wait=False) as server:
        (front,) = wait_for(lambda: fronts_of(server.pid) or None, DEADLINE_S, "no front comes")
        try:
            server.kill9()
            socket.create_server((server.host, server.client_port)).close()
        finally:
            os.kill(front, signal.SIGKILL)


def test_a_start_waits_for_the_front_of_a_killed_member(server: Server, front: int) -> None:
    with frozen(front):
        server.kill9()
        server.start()
        wait_for(
            lambda: server.log_text().count("configuring client listeners") == 2 or None,
            DEADLINE_S,
            "it does not start",
        )
    server.wait_ready()


def test_a_member_whose_front_cannot_start_does_not_start(tmp_path: Path) -> None:
    env = fronts_begin_with("os._exit(1)", tmp_path)
    with start_server(extra_flags=ONE_FRONT, env=env, wait=False) as server:
        assert server.wait_exit() == 1
        assert "a frontend worker exited during startup" in server.log_text()
        assert "ready to serve client requests" not in server.log_text()


def test_a_crowd_waits_for_a_busy_member(server: Server, front: int) -> None:
    before, address = files_of(front), (server.host, server.client_port)
    with contextlib.ExitStack() as stack:
        crowd = [
            stack.enter_context(socket.create_connection(address, DEADLINE_S)) for _ in range(400)
        ]
        wait_for(lambda: files_of(front) > before + 390 or None, DEADLINE_S, "nobody accepts")
        with frozen(server.pid):
            for client in crowd:
                client.sendall(b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n")
            assert not select.select(crowd[-1:], [], [], 0.5)[0]
        assert {client.recv(12) for client in crowd} == {b"HTTP/1.1 200"}


def test_a_greedy_client_takes_no_answer_from_another(
    server: Server, front: int, calls: Calls
) -> None:
    swap = rpc.PutRequest(key=b"large", value=b"v", prev_kv=True).SerializeToString()
    with connect(server, initial_window=0) as greedy, connect(server) as other:
        greedy.call(RANGE, grpc_frame(b""))
        other.call(RANGE, grpc_frame(b""))
        with frozen(front):
            for _ in range(120):
                greedy.send(greedy.open(RANGE), GET_LARGE, end=True)
            other.send(get := other.open(RANGE), GET_LARGE, end=True)
            other.send(put := other.open("/etcdserverpb.KV/Put"), grpc_frame(swap), end=True)
        assert other.finish(get).status == other.finish(put).status == (0, "")
        greedy.pump_until(lambda: all(one.headers for one in greedy.answers.values()))
        assert (handled(server, "Range"), handled(server, "Put")) == (121, 2)


@pytest.mark.slow
def test_answers_that_nobody_reads_do_not_fill_a_front(server: Server, calls: Calls) -> None:
    before = server.memory_bytes()
    with connect(server, initial_window=0) as client:
        streams = [client.open(RANGE, headers={"grpc-encoding": "identity"}) for _ in range(700)]
        for stream in streams:
            client.send(stream, GET_LARGE, end=True)
        client.pump_until(lambda: all(client.answers[one].headers for one in streams[:200]))
        assert calls.get(b"large").count == 1
        assert server.memory_bytes() - before < 500 * MB
        for stream in streams[:-1]:
            client.h2.reset_stream(stream)
        client.h2.increment_flow_control_window(2 * MB, streams[-1])
        client.flush()
        assert client.finish(streams[-1]).status == (0, ""), "it has waited, not failed"


@pytest.mark.slow
def test_a_very_long_answer_to_a_write_arrives(calls: Calls) -> None:
    for number in range(130):
        calls.put(b"k%d" % number, b"v" * MB)
    request = rpc.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)
    assert len(calls.delete_call(request, timeout=DEADLINE_S).prev_kvs) == 130


def test_a_client_may_end_its_side_while_a_long_answer_comes(server: Server, calls: Calls) -> None:
    for number in range(12):
        calls.put(b"k%d" % number, b"v" * MB)
    request = rpc.RangeRequest(key=b"k", range_end=b"l").SerializeToString()
    with connect(server) as client:
        stream = client.open(RANGE)
        client.send(stream, grpc_frame(request))
        client.pump_until(lambda: bool(client.answers[stream].headers))
        client.send(stream, b"", end=True)
        assert client.finish(stream).status == (0, "")


@pytest.mark.slow
def test_a_front_does_not_hide_that_its_member_hangs(server: Server, calls: Calls) -> None:
    """Clients go to another member when their pings and new connections get no answer."""

    def is_silent() -> bool | None:
        with RawHttp2(server.client_port) as client:
            client.socket.settimeout(1.0)
            try:
                client.pump()
            except TimeoutError:
                return True
        return None

    with frozen(server.pid):
        wait_for(is_silent, DEADLINE_S, "the front answers for its member")
    assert calls.get(b"large").count == 1


@pytest.mark.soak
def test_a_front_that_hangs_is_replaced(server: Server, front: int) -> None:
    with frozen(front):
        wait_for(lambda: are_gone([front]), DEADLINE_S, "the front stays")
    server.wait_ready()


def test_the_figures_of_the_process_count_its_fronts(server: Server) -> None:
    with urllib.request.urlopen(f"{server.client_url}/metrics", timeout=DEADLINE_S) as answer:
        shown = dict(line.rsplit(" ", 1) for line in answer.read().decode().splitlines())
    resident = float(shown["process_resident_memory_bytes"])
    assert resident == pytest.approx(server.memory_bytes(), rel=0.1)


def test_a_restarted_front_serves_tls_while_the_files_are_unusable(tmp_path: Path) -> None:
    def is_served(pair: Pair) -> bool:
        context = ssl.create_default_context(cafile=certificates.ca)
        context.load_cert_chain(*pair)
        url = f"https://127.0.0.1:{server.client_port}/version"
        try:
            with urllib.request.urlopen(url, context=context, timeout=DEADLINE_S):
                return True
        except OSError:
            return False

    certificates = Certificates(tmp_path)
    (cert, key), crl = certificates.server, certificates.crl()
    flags = [*ONE_FRONT, f"--cert-file={cert}", f"--key-file={key}", f"--client-crl-file={crl}"]
    flags.append(f"--trusted-ca-file={certificates.ca}")
    schemes = ("http", "https")
    with start_server(extra_flags=flags, client_schemes=schemes, client_port=free_port()) as server:
        wait_for(lambda: "ready to serve" in server.log_text() or None, DEADLINE_S, "no start")
        certificates.crl(certificates.peer)
        wait_for(lambda: "loaded TLS files" in server.log_text() or None, DEADLINE_S, "no reload")
        key.write_text("half written")
        crl.unlink()
        (front,) = fronts_of(server.pid)
        os.kill(front, signal.SIGKILL)
        wait_for(lambda: are_gone([front]), DEADLINE_S, "the front stays")
        assert is_served(certificates.client)
        assert not is_served(certificates.peer)
        certificates.pair("server")
        certificates.crl(certificates.client)
        assert is_served(certificates.peer)
        assert not is_served(certificates.client)
