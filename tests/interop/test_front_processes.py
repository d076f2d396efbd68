"""A member with front processes does what one without them does."""

from __future__ import annotations

import json
import os
import signal
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvorum.proto import rpc_pb2 as rpc
from kvorum.tls.authority import Usage
from tests.certificates import Certificates
from tests.cluster import wait_for
from tests.robustness.calls import Calls
from tests.servers import Server, free_port, start_server

DEADLINE_S = 20.0
FRONT = "kvorum.rpc.frontend.worker"


def fronts_of(pid: int) -> list[int]:
    """The front processes that a member has now."""
    found = []
    for folder in Path("/proc").iterdir():
        try:
            parent = int((folder / "stat").read_text().rpartition(")")[2].split()[1])
            if parent == pid and FRONT in (folder / "cmdline").read_text():
                found.append(int(folder.name))
        except (OSError, IndexError):
            continue
    return found


def are_gone(pids: list[int]) -> bool | None:
    return None if any(Path(f"/proc/{pid}").exists() for pid in pids) else True


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def server(certificates: Certificates) -> Iterator[Server]:
    """Its port takes clients with and without TLS."""
    pair = certificates.server
    flags = [
        "--front-processes=2",
        "--bcrypt-cost=4",
        "--client-cert-auth",
        f"--cert-file={pair.cert}",
        f"--key-file={pair.key}",
        f"--trusted-ca-file={certificates.ca}",
    ]
    with start_server(
        extra_flags=flags, client_schemes=("http", "https"), client_port=free_port()
    ) as server:
        # One front answers before the other is there, and its death then would fail the start.
        wait_for(lambda: "ready to serve" in server.log_text() or None, DEADLINE_S, "no start")
        assert len(fronts_of(server.pid)) == 2
        yield server


@pytest.fixture
def calls(server: Server) -> Iterator[Calls]:
    with Calls(server.target) as calls:
        yield calls


def handled(server: Server, method: str) -> int:
    with urllib.request.urlopen(f"{server.client_url}/metrics", timeout=10) as answer:
        lines = answer.read().decode().splitlines()
    wanted = ('grpc_code="OK"', f'grpc_method="{method}"', 'grpc_service="etcdserverpb.KV"')
    counts = [
        float(line.rpartition(" ")[2])
        for line in lines
        if line.startswith("grpc_server_handled_total") and all(one in line for one in wanted)
    ]
    return int(sum(counts))


def test_requests_are_answered_and_counted_once(server: Server, calls: Calls) -> None:
    before = handled(server, "Put"), handled(server, "Range")
    for number in range(300):
        calls.put(b"k%03d" % number, b"v" * (number + 1))
    calls.put(b"k000", b"w" * 100_000, prev_kv=True)  # more than a frame
    assert calls.get(b"k000").kvs[0].value == b"w" * 100_000
    assert calls.get(b"k299").kvs[0].value == b"v" * 300
    assert calls.get(b"nothing").count == 0
    assert (handled(server, "Put"), handled(server, "Range")) == (before[0] + 301, before[1] + 3)
    with pytest.raises(grpc.RpcError, match="key is not provided"):
        calls.put(b"", b"v")
    with pytest.raises(grpc.RpcError, match="request is too large"):
        calls.put(b"k", b"v" * 1_600_000)


def test_an_answer_that_is_too_long_for_a_record_comes_as_a_stream(
    server: Server, calls: Calls
) -> None:
    puts = [calls.put_async(b"long/%04d" % number, b"v" * 1000) for number in range(1200)]
    for put in puts:
        put.result()
    everything = calls.get(b"long/", b"long0")
    assert [kv.key for kv in everything.kvs] == [b"long/%04d" % number for number in range(1200)]


def test_a_watch_and_the_gateway_go_through(server: Server, calls: Calls) -> None:
    create = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"w"))
    asked = threading.Event()

    def requests() -> Iterator[Any]:
        yield create
        asked.wait(DEADLINE_S)

    responses = calls.watch_call(requests(), timeout=DEADLINE_S)
    assert next(responses).created
    body = json.dumps({"key": "dw==", "value": "dg=="}).encode()
    with urllib.request.urlopen(f"{server.client_url}/v3/kv/put", body, timeout=10) as answer:
        assert json.load(answer)["header"]
    assert next(responses).events[0].kv.value == b"v"
    calls.put(b"w", b"x" * 1_000_000)
    assert len(next(responses).events[0].kv.value) == 1_000_000
    asked.set()
    responses.cancel()


def test_a_certificate_names_its_user(
    server: Server, calls: Calls, certificates: Certificates
) -> None:
    pair = certificates.pair("root", common_name="root", usage=Usage.CLIENT, hosts=())
    files = (certificates.ca, pair.key, pair.cert)
    credentials = grpc.ssl_channel_credentials(*(path.read_bytes() for path in files))
    with grpc.secure_channel(server.target, credentials) as channel:

        def ask(method: str, request: Any) -> None:
            channel.unary_unary(
                f"/etcdserverpb.{method}", request_serializer=type(request).SerializeToString
            )(request, timeout=DEADLINE_S)

        ask("Auth/UserAdd", rpc.AuthUserAddRequest(name="root", password="p"))
        ask("Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root"))
        ask("Auth/AuthEnable", rpc.AuthEnableRequest())
        ask("KV/Put", rpc.PutRequest(key=b"mine", value=b"v"))
        try:
            with pytest.raises(grpc.RpcError, match="user name is empty"):
                calls.put(b"mine", b"w")
            with pytest.raises(grpc.RpcError, match="user name is empty"):
                calls.get(b"mine")
        finally:
            ask("Auth/AuthDisable", rpc.AuthDisableRequest())
    assert calls.get(b"mine").kvs[0].value == b"v"


def test_a_front_that_hangs_holds_nobody_else_up(server: Server) -> None:
    hanging = fronts_of(server.pid)[0]
    os.kill(hanging, signal.SIGSTOP)
    try:
        for _ in range(3):
            with Calls(server.target) as others:
                others.put(b"beside", b"v")
    finally:
        os.kill(hanging, signal.SIGCONT)


def test_a_front_that_dies_is_replaced(server: Server, calls: Calls) -> None:
    calls.put(b"kept", b"v")
    before = fronts_of(server.pid)
    os.kill(before[0], signal.SIGKILL)
    wait_for(
        lambda: (len(now := fronts_of(server.pid)) == 2 and before[0] not in now) or None,
        DEADLINE_S,
        "no other front has come",
    )
    with Calls(server.target) as others:
        assert others.get(b"kept").kvs[0].value == b"v"


def test_fronts_end_with_their_member(tmp_path: Path) -> None:
    with start_server(data_dir=tmp_path / "data", extra_flags=["--front-processes=1"]) as server:
        with Calls(server.target) as calls:
            calls.put(b"k", b"v")
            create = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"k"))
            responses = calls.watch_call(iter([create]), timeout=DEADLINE_S)
            assert next(responses).created
            fronts = fronts_of(server.pid)
            assert server.terminate() == -signal.SIGTERM
            assert are_gone(fronts)
            with pytest.raises(grpc.RpcError) as ended:
                next(responses)
            assert ended.value.code() is grpc.StatusCode.UNAVAILABLE
        server.restart()
        fronts = fronts_of(server.pid)
        server.kill9()
        wait_for(lambda: are_gone(fronts), DEADLINE_S, "a front has outlived its member")
