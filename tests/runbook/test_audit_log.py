"""The audit log of a running member: who, what and how it ended, and nothing secret."""

import json
import re
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from kvorum.client import Client, TlsOptions
from kvorum.errors import LeaseNotFoundError, PermissionDeniedError
from tests.support.certificates import Certificates
from tests.support.cluster import start_cluster
from tests.support.random_requests import Connection
from tests.support.servers import Server, start_server
from tests.support.waiting import wait_until

PASSWORD, WRONG, VALUE = "pa55word", "wr0ng", b"va1ue"
PADDING = [{"request_txn": {"compare": [{"key": b"c"}] * 60}}] * 60


def call(server: Server, path: str, token: str = "", **fields: Any) -> dict[str, Any]:
    """A call of the JSON gateway."""
    body = {
        name: b64encode(value).decode() if isinstance(value, bytes) else value
        for name, value in fields.items()
    }
    headers = {"Authorization": token} if token else {}
    return dict(json.loads(server.request(f"/v3/{path}", json.dumps(body), headers=headers).body))


def enable_users(server: Server) -> str:
    """`root`, and `alice` who may use the keys below /a/; the token of `root`."""
    for user in ("root", "alice"):
        call(server, "auth/user/add", name=user, password=PASSWORD)
        call(server, "auth/role/add", name=user)
        call(server, "auth/user/grant", user=user, role=user)
    permission = {
        "permType": "READWRITE",
        "key": b64encode(b"/a/").decode(),
        "range_end": b64encode(b"/a0").decode(),
    }
    call(server, "auth/role/grant", name="alice", perm=permission)
    call(server, "auth/enable")
    return str(call(server, "auth/authenticate", name="root", password=PASSWORD)["token"])


async def test_audit_records_grpc_and_gateway_writes(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    with start_server(extra_flags=[f"--audit-log={path}"]) as server:
        call(server, "kv/put", key=b"/a/1", value=VALUE)
        async with Client([server.target]) as client:
            await client.kv.put(b"/a/2", VALUE)
            await client.kv.get(b"/a/2")
            with pytest.raises(LeaseNotFoundError):
                await client.kv.put(b"/a/3", VALUE, lease=7)
            await client.kv.delete(b"/a/", b"/a0")
            async for _ in client.maintenance.snapshot():
                pass
        wait_until(lambda: "Snapshot" in path.read_text(), "the snapshot is told")
    text = path.read_text()
    assert VALUE.decode() not in text
    lines = [json.loads(line) for line in text.splitlines()]
    assert [(line["method"], line["code"], line.get("keys")) for line in lines] == [
        ("KV/Put", "OK", [{"put": "/a/1"}]),
        ("KV/Put", "OK", [{"put": "/a/2"}]),
        ("KV/Put", "NotFound", [{"put": "/a/3"}]),
        ("KV/DeleteRange", "OK", [{"delete": "/a/", "range_end": "/a0"}]),
        ("Maintenance/Snapshot", "OK", None),
    ]
    assert [line.get("revision") for line in lines] == [2, 3, None, 4, None]
    assert all(line["remote"].startswith("127.0.0.1:") for line in lines)


async def test_audit_records_reads_and_watches_when_enabled(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    flags = [f"--audit-log={path}", "--audit-log-reads=1", "--audit-log-prefixes=/a/,/b/"]
    with start_server(extra_flags=flags) as server:
        async with Client([server.target]) as client:
            await client.kv.put(b"/c/1")
            await client.kv.get(b"/c/1")
            await client.kv.get(b"/b/1")
            async with client.watch(b"/a/", b"/a0") as events:
                await client.kv.put(b"/a/1")
                await anext(events)
        wait_until(lambda: '"put":"/a/1"' in path.read_text(), "the last call is told")
    lines = [json.loads(line) for line in path.read_text().splitlines()]
    assert [line["keys"] for line in lines if "keys" in line] == [
        [{"range": "/b/1"}],
        [{"watch": "/a/", "range_end": "/a0"}],
        [{"put": "/a/1"}],
    ]


async def test_audit_records_user_and_certificate_without_secrets(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    audit = tmp_path / "audit.log"
    flags = (
        f"--audit-log={audit}",
        *certificates.flags(certificates.peer),
    )
    alice = certificates.pair("alice")
    tls = TlsOptions(
        ca_file=str(certificates.ca), cert_file=str(alice.cert), key_file=str(alice.key)
    )
    with start_server(extra_flags=flags, client_schemes=("http", "https")) as server:
        token = enable_users(server)
        call(server, "auth/authenticate", name="alice", password=WRONG)
        call(server, "kv/put", token, key=b"/b/1", value=VALUE)
        call(server, "kv/range", token, key=b"/b/1")
        call(server, "kv/range", key=b"/b/1")
        async with Client([server.secure_url], tls=tls) as client:
            await client.kv.put(b"/a/1", VALUE)
            await client.kv.get(b"/a/1")
            with pytest.raises(PermissionDeniedError):
                await client.kv.get(b"/b/1")
            with pytest.raises(PermissionDeniedError):
                async with client.watch(b"/b/", b"/b0") as events:
                    await anext(events)
            with pytest.raises(PermissionDeniedError):
                await anext(client.maintenance.snapshot())
        wait_until(lambda: "Snapshot" in audit.read_text(), "the last call is told")
    text = audit.read_text()
    assert not re.search("|".join(map(re.escape, (PASSWORD, VALUE.decode(), token, WRONG))), text)
    lines = [json.loads(line) for line in text.splitlines()]
    told = [
        (line.get("user"), line.get("certificate"), line["method"], line["code"])
        for line in lines[-8:]
    ]
    assert told == [
        (None, None, "Auth/Authenticate", "OK"),
        (None, None, "Auth/Authenticate", "InvalidArgument"),
        ("root", None, "KV/Put", "OK"),
        (None, None, "KV/Range", "InvalidArgument"),
        ("alice", "alice", "KV/Put", "OK"),
        ("alice", "alice", "KV/Range", "PermissionDenied"),
        ("alice", "alice", "Watch/Watch", "PermissionDenied"),
        ("alice", "alice", "Maintenance/Snapshot", "PermissionDenied"),
    ]
    assert all(line["remote"].startswith("127.0.0.1:") for line in lines)
    assert lines[-4]["keys"] == [{"put": "/a/1"}]
    assert lines[-4]["revision"] > lines[-6]["revision"]


def test_audit_truncates_huge_unauthenticated_requests(tmp_path: Path) -> None:
    path, long = tmp_path / "audit.log", "\x01" * 500_000  # JSON makes six characters of each
    with start_server(extra_flags=[f"--audit-log={path}"]) as server:
        enable_users(server)
        call(server, "auth/authenticate", name=long, password=WRONG)
        call(server, "cluster/member/add", peerURLs=["http://a:1"] * 50_000)
        call(server, "cluster/member/update", peerURLs=[f"http://{long}:1"])
        call(server, "maintenance/downgrade", version=long)
        wait_until(lambda: "Maintenance/Downgrade" in path.read_text(), "the last call is told")
        assert path.stat().st_size + server.log_path.stat().st_size < 100_000


def test_audit_names_the_user_whose_call_ends_their_own_token(tmp_path: Path) -> None:
    path = tmp_path / "audit.log"
    with start_server(extra_flags=[f"--audit-log={path}", "--bcrypt-cost=4"]) as server:
        with Connection(server) as member:
            member.enable_auth({})
            member.call("UserChangePassword", member.login("root"), name="root", password="pw")
            member.call("AuthDisable", member.login("root"))
        server.terminate()
    users = {
        line["method"]: line.get("user") for line in map(json.loads, path.read_text().splitlines())
    }
    assert (users["Auth/UserChangePassword"], users["Auth/AuthDisable"]) == ("root", "root")


def test_burst_of_long_txns_is_audited_whole(tmp_path: Path) -> None:
    path, count = tmp_path / "audit.log", 16

    def write(number: int) -> None:
        put = {"request_put": {"key": b"/%02d" % number}}
        with Connection(server) as member:
            call = member.call if number % 4 else member.post
            call("Txn", success=[*PADDING, put], failure=PADDING)

    with start_server(extra_flags=[f"--audit-log={path}"]) as server:
        with ThreadPoolExecutor(count) as pool:
            list(pool.map(write, range(count)))
        server.terminate()
    lines = map(json.loads, path.read_text().splitlines())
    written = [one["put"] for line in lines for one in line.get("keys", ()) if "put" in one]
    assert sorted(written) == [f"/{number:02}" for number in range(count)]


@pytest.mark.parametrize("route", ["call", "post"])
def test_write_that_a_shutdown_aborts_is_audited(tmp_path: Path, route: str) -> None:
    path = tmp_path / "audit.log"
    with start_cluster(["kvorum"] * 2, flags=[f"--audit-log={path}"]) as cluster:
        leader = cluster.wait_leader()
        follower = cluster.members[1 - leader]
        with Connection(follower) as member, ThreadPoolExecutor() as pool:
            cluster.pause(leader)
            put = {"request_put": {"key": b"/pending"}}
            pool.submit(getattr(member, route), "Txn", success=[*PADDING, put], failure=PADDING)
            wait_until(lambda: follower.metric("etcd_server_proposals_pending") == 1)
            follower.terminate()
        cluster.resume(leader)
        assert "Traceback" not in follower.log_text()
    assert '{"put":"/pending"}' in path.read_text()
