"""Users, roles and permissions, as a member that runs keeps them.

Promise C5: docs/facts/promises.md, "Securing".
Who may do what is in `tests/interop/test_auth_matrix.py`.
"""

import asyncio
import base64
import http.client
import json
import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Request, TextMessage

from kvorum.proto import rpc_pb2 as rpc
from tests.support.cluster import start_cluster
from tests.support.commands import etcdutl_output
from tests.support.interop.auth_matrix import (
    BAD_TOKEN,
    DENIED,
    PASSWORD,
    Step,
    Target,
    secured,
    step,
)
from tests.support.servers import Server, start_server

ANSWER_S = 20.0
LOGINS = 60


def get(key: bytes) -> Step:
    return step("KV/Range", rpc.RangeRequest(key=key))


def login(user: str, password: str = PASSWORD) -> Step:
    return step("Auth/Authenticate", rpc.AuthenticateRequest(name=user, password=password))


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with secured("kvorum") as (started, _):
        yield started


def ask(
    server: Server, path: str, body: dict[str, Any] | None = None, **headers: str
) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection(server.host, server.client_port, timeout=ANSWER_S)
    try:
        method = "GET" if body is None else "POST"
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.readline()
    finally:
        connection.close()


def key_of(key: bytes) -> dict[str, Any]:
    return {"key": base64.b64encode(key).decode()}


def test_C5_gateway_accepts_token_in_authorization_header(server: Server) -> None:
    status, answer = ask(server, "/v3/auth/authenticate", {"name": "reader", "password": PASSWORD})
    token = json.loads(answer)["token"]
    assert status == 200
    for shown in (token, f"Bearer {token}"):
        assert ask(server, "/v3/kv/range", key_of(b"a1"), Authorization=shown)[0] == 200
    assert ask(server, "/v3/kv/range", key_of(b"a1"))[0] == 400
    assert ask(server, "/v3/kv/range", key_of(b"a1"), Authorization="wrong")[0] == 401
    assert ask(server, "/v3/kv/range", key_of(b"b1"), Authorization=token)[0] == 403
    watch = {"create_request": key_of(b"b1")}
    status, line = ask(server, "/v3/watch", watch, Authorization=token)
    assert json.loads(line)["result"]["canceled"]
    assert b"permission denied" in line


async def test_C5_websocket_accepts_token_as_subprotocol(server: Server) -> None:
    """Web pages cannot set other headers there."""
    target = Target(server.target)
    answers = {}
    for user in ("reader", "nobody"):
        reader, writer = await asyncio.open_connection(server.host, server.client_port)
        machine = WSConnection(ConnectionType.CLIENT)
        protocols = ["Bearer", target.token(user)]
        writer.write(machine.send(Request("localhost", "/v3/watch", subprotocols=protocols)))
        async with asyncio.timeout(ANSWER_S):
            while user not in answers:
                machine.receive_data(await reader.read(65536))
                for event in machine.events():
                    if isinstance(event, AcceptConnection):
                        watch = json.dumps({"create_request": key_of(b"a1")})
                        writer.write(machine.send(TextMessage(watch)))
                    elif isinstance(event, TextMessage):
                        answers[user] = "permission denied" in event.data
        writer.close()
        await writer.wait_closed()
    target.close()
    assert answers == {"reader": False, "nobody": True}


def test_C5_probes_and_metrics_need_no_login(server: Server) -> None:
    """As stock's do: who may reach the port may see how the member is."""
    for path in ("/health", "/livez", "/readyz", "/version", "/metrics"):
        assert ask(server, path)[0] == 200


def test_C5_token_is_valid_at_every_member_immediately() -> None:
    """Also at one that is behind: the client turns there with the token before its log does."""
    local = rpc.RangeRequest(key=b"a1", serializable=True)
    watch = rpc.WatchRequest(create_request={"key": b"a1"})
    asked = (
        step("KV/Range", local),
        step("Watch/Watch", watch, lambda response: response.cancel_reason or "ok", streams=True),
    )
    with start_cluster(flags=["--bcrypt-cost=4"]) as cluster:
        targets = [Target(target) for target in cluster.targets]
        targets[0].prepare()
        for number in range(LOGINS):
            here, there = targets[number % 3], targets[(number + 1) % 3]
            assert there.answer(asked[number % 2], here.token("reader")) == "ok"
        for target in targets:
            target.close()


def test_C5_login_does_not_block_other_requests() -> None:
    """A password takes a quarter of a second here. Whoever has logged in is answered meanwhile."""
    with start_server(extra_flags=["--bcrypt-cost=4"]) as server:
        target = Target(server.target)
        target.prepare()
        root = target.token("root")
        server.extra_flags = ["--bcrypt-cost=12"]
        server.restart()
        target.close()
        target = Target(server.target)
        root = target.token("root")
        target.auth("UserChangePassword", root, name="both", password="slow")
        with ThreadPoolExecutor() as threads:
            wrong = threads.submit(target.answer, login("both", "wrong"))
            answered = 0
            while not wrong.done():
                assert target.answer(get(b"a1"), root) == "ok"
                answered += 1
        assert "authentication failed" in str(wrong.result())
        assert answered > 10
        assert target.answer(login("both", "slow")) == "ok"
        target.close()


@pytest.mark.soak
def test_C5_repeated_logins_are_faster_than_bcrypt() -> None:
    """Hashing the password each time would take 50 s of CPU time."""
    with start_server(extra_flags=["--bcrypt-cost=12"]) as server:
        target = Target(server.target)
        target.auth("UserAdd", name="root", password="slow")
        target.auth("UserGrantRole", user="root", role="root")
        target.auth("AuthEnable")
        assert target.answer(login("root", "slow")) == "ok"
        begun_s = time.monotonic()
        with ThreadPoolExecutor(20) as threads:
            logins = threads.map(lambda _: target.answer(login("root", "slow")), range(200))
        assert set(logins) == {"ok"}
        assert time.monotonic() - begun_s < ANSWER_S
        target.close()


def test_C5_users_and_jwts_survive_kill(tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(b"a secret of more than thirty-two bytes")
    signed = f"--auth-token=jwt,sign-method=HS256,priv-key={tmp_path}/key"
    with start_server(extra_flags=["--bcrypt-cost=4", signed]) as server:
        target = Target(server.target)
        target.prepare()
        reader, root = target.token("reader"), target.token("root")
        server.kill9()
        server.restart()
        target.close()
        target = Target(server.target)
        assert target.answer(get(b"a1"), reader) == "ok"
        assert target.answer(get(b"b1"), reader) == DENIED
        # A change of users or roles ends them all: they say of which revision they are.
        target.auth("UserDelete", root, name="nobody")
        refused = "INVALID_ARGUMENT: etcdserver: revision of auth store is old"
        assert target.answer(get(b"a1"), reader) == refused
        assert target.answer(get(b"a1"), target.token("reader")) == "ok"
        server.extra_flags = ["--bcrypt-cost=4"]
        server.restart()
        target.close()
        target = Target(server.target)
        assert target.answer(get(b"a1"), reader) == BAD_TOKEN
        assert target.answer(get(b"a1"), target.token("reader")) == "ok"
        target.close()


def test_C5_secrets_never_appear_in_logs_or_debug_pages() -> None:
    """CVE-2021-28235 and others: passwords and tokens in logs and on the pages for debugging."""
    secrets = {"first-secret", "second-secret", "third-secret"}
    flags = [
        "--log-level=debug",
        "--warning-unary-request-duration=1ns",
        "--warning-apply-duration=1ns",
        "--enable-pprof",
        "--metrics=extensive",
    ]
    with secured("kvorum", *flags) as (server, target):
        tokens = {target.token(user) for user in ("root", "reader")}
        root = target.token("root")
        target.auth("UserAdd", root, name="new", password="first-secret")
        target.auth("UserChangePassword", root, name="new", password="second-secret")
        tokens.add(target.token("new", "second-secret"))
        assert target.answer(login("new", "third-secret")) != "ok"
        for token in (*tokens, "fourth-secret.1"):
            target.answer(get(b"a1"), token)
        told = {}
        for path in ("/metrics", "/debug/vars", "/debug/pprof/goroutine", "/debug/pprof/cmdline"):
            told[path] = server.request(path).text
        server.terminate()
        told["the log"] = server.log_text()
        told |= dict(_inspected(server.data_dir))
    hidden = {*secrets, "fourth-secret", *(token.partition(".")[0] for token in (*tokens, root))}
    assert "auth_user_add" in told["inspect wal"]
    assert "apply request took too long" in told["the log"]
    for where, text in told.items():
        assert [secret for secret in hidden if secret in text] == [], where
        assert re.findall(r"\$2a\$04\$", text) == [], where


def _inspected(data_dir: Path) -> Iterator[tuple[str, str]]:
    """What `etcdutl inspect` shows of a data directory, in each form that shows contents."""
    database = data_dir / "member" / "snap" / "db"
    for name, arguments in {
        "inspect wal": ("wal", "--decode", data_dir),
        "inspect users": ("bucket", "--decode", database, "authUsers"),
    }.items():
        yield name, etcdutl_output("inspect", *arguments)
