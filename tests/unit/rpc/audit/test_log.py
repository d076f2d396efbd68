"""Lines of the audit log."""

import asyncio
import json
import threading
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum.errors import Code
from kvorum.proto import election_pb2, lock_pb2, raft_auth_pb2, rpc_pb2
from kvorum.proto.rpc_pb2 import (
    PutRequest,
    PutResponse,
    RangeRequest,
    RequestOp,
    ResponseHeader,
    TxnRequest,
)
from kvorum.proto.versions import Version
from kvorum.rpc.audit.backlog import RECORDS_MAX
from kvorum.rpc.audit.log import TOUCHES_MAX, AuditLog
from kvorum.rpc.gateway.decoder import Decoder
from kvorum.rpc.grpc.large_requests import parse_txn
from kvorum.rpc.metrics import requests
from kvorum.rpc.metrics.calls import Client, EndedCall
from kvorum.server.scheduling.fair_semaphore import FairSemaphore

PUT, RANGE, TXN = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn"


class Lines:
    """An audit log and what it has written."""

    def __init__(self, *, reads: float = 0.0, prefixes: tuple[bytes, ...] = ()) -> None:
        self.lines: list[dict[str, Any]] = []
        self.log = AuditLog(
            lambda line: self.lines.append(json.loads(line)),
            reads=reads,
            prefixes=prefixes,
        )

    def report(self, path: str, request: Any, status: int = Code.OK) -> None:
        response = PutResponse(header=ResponseHeader(cluster_id=2**64 - 1, revision=7))
        call = EndedCall(
            took_s=0.0018,
            client=Client("10.0.0.7:5123", [(b"token", b"secret")], b"laptop"),
            kind=type(request),
            message=request.SerializeToString(),
            response=response.SerializeToString() if status == Code.OK else None,
            status=status,
        )
        self.log.report(path, call)


@pytest.fixture
def told() -> Lines:
    return Lines()


def test_write_is_logged_with_user_request_and_status(told: Lines) -> None:
    told.log.user_of = lambda client: b"alice" if client.common_name == b"laptop" else b""
    told.report(PUT, PutRequest(key=b"/a", value=b"secret"))
    (line,) = told.lines
    assert datetime.now(UTC) - datetime.fromisoformat(line.pop("ts")) < timedelta(minutes=1)
    assert line == {
        "user": "alice",
        "certificate": "laptop",
        "remote": "10.0.0.7:5123",
        "method": "KV/Put",
        "keys": [{"put": "/a"}],
        "code": "OK",
        "revision": 7,
        "took_ms": 1.8,
    }


def test_reads_are_sampled_unless_denied(told: Lines) -> None:
    told.report(RANGE, RangeRequest(key=b"/a"))
    told.report(TXN, TxnRequest(success=[RequestOp(request_range=RangeRequest(key=b"/a"))]))
    told.report(RANGE, RangeRequest(key=b"/a"), Code.OUT_OF_RANGE)
    assert told.lines == []
    told.report(RANGE, RangeRequest(key=b"/a"), Code.PERMISSION_DENIED)
    assert [line["code"] for line in told.lines] == ["PermissionDenied"]
    assert not told.log.wants(RANGE)

    some = Lines(reads=0.25)
    assert some.log.wants(RANGE)
    for _ in range(4000):
        some.report(RANGE, RangeRequest(key=b"/a"))
    assert 800 < len(some.lines) < 1200


def test_alarm_list_counts_as_read(told: Lines) -> None:
    for action in (rpc_pb2.AlarmRequest.GET, rpc_pb2.AlarmRequest.DEACTIVATE):
        told.report("/etcdserverpb.Maintenance/Alarm", rpc_pb2.AlarmRequest(action=action))
    assert [line["request"] for line in told.lines] == [{"action": 2}]


@pytest.mark.parametrize(("kind", "shown"), [(0, "read"), (2, "readwrite"), (9, 9)])
def test_grant_logs_permission(told: Lines, kind: int, shown: object) -> None:
    grant = rpc_pb2.AuthRoleGrantPermissionRequest(name="app", perm={"permType": kind, "key": b"a"})
    told.report("/etcdserverpb.Auth/RoleGrantPermission", grant)
    assert told.lines[0]["request"] == {"name": "app", "permission": shown}


def test_prefix_filter_applies_to_key_requests_only() -> None:
    told = Lines(prefixes=(b"/registry/secrets/", b"/b/"))
    told.report(PUT, PutRequest(key=b"/registry/pods/x"))
    told.report(PUT, PutRequest(key=b"/registry/secrets/x"))
    told.report(
        "/etcdserverpb.KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"/", range_end=b"\0")
    )
    told.report("/etcdserverpb.Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=31))
    told.report("/etcdserverpb.KV/Compact", rpc_pb2.CompactionRequest(revision=5))
    assert [line.get("keys") for line in told.lines] == [
        [{"put": "/registry/secrets/x"}],
        [{"delete": "/", "range_end": "\0"}],
        None,
        None,
    ]
    assert [line["request"] for line in told.lines[2:]] == [{"ID": "1f"}, {"revision": 5}]


def test_failed_login_is_logged_without_password(told: Lines) -> None:
    request = raft_auth_pb2.InternalAuthenticateRequest(name=b"alice", password=b"secret")
    told.report("/etcdserverpb.Auth/Authenticate", request, Code.INVALID_ARGUMENT)
    (line,) = told.lines
    assert (line["request"], line["code"]) == ({"name": "alice"}, "InvalidArgument")
    assert "secret" not in str(line)


def test_line_length_is_bounded(told: Lines) -> None:
    puts = [RequestOp(request_put=PutRequest(key=b"k")) for _ in range(TOUCHES_MAX + 5)]
    told.report(TXN, TxnRequest(success=puts), Code.PERMISSION_DENIED)
    assert (len(told.lines[0]["keys"]), told.lines[0]["more_keys"]) == (TOUCHES_MAX, 5)


def test_rejected_txn_is_logged_after_a_bounded_walk(monkeypatch: pytest.MonkeyPatch) -> None:
    told, visits = Lines(prefixes=(b"/secret",)), Mock(wraps=requests.touched)
    monkeypatch.setattr(requests, "touched", visits)
    padding = [{"request_put": {"key": b"/other"}}] + [{}] * 2 * requests.INSPECTED_PARTS_MAX
    request = TxnRequest(success=[*padding, {"request_put": {"key": b"/secret"}}])
    told.report(TXN, request, Code.INVALID_ARGUMENT)
    assert len(told.lines) == 1
    assert visits.call_count == requests.INSPECTED_PARTS_MAX


@pytest.mark.parametrize("status", [Code.OK, Code.CANCELLED, Code.UNAVAILABLE])
async def test_long_txns_are_walked_whole_and_never_on_the_loop(status: int, monkeypatch) -> None:
    told, threads, touched = Lines(), set(), requests.touched

    def visit(part: Any) -> Any:
        threads.add(threading.current_thread())
        return touched(part)

    monkeypatch.setattr(requests, "touched", visit)
    gets = [{"request_range": {"key": b"/a"}}] * 2 * requests.INSPECTED_PARTS_MAX
    told.report(TXN, TxnRequest(success=gets), status)
    for _ in range(RECORDS_MAX + 1):
        told.report(TXN, TxnRequest(success=[*gets, {"request_put": {"key": b"/b"}}]), status)
    await told.log.backlog.close()
    assert len(threads) == 1
    assert threading.current_thread() not in threads
    keys = [{"range": "/a"}] * TOUCHES_MAX + [{"put": "/b"}]
    assert [line["keys"] for line in told.lines] == [keys] * (RECORDS_MAX + 1)


@pytest.mark.parametrize("route", ["grpc", "gateway"])
async def test_only_long_txns_wait_for_a_full_backlog(route: str) -> None:
    told, go = Lines(), threading.Event()
    raw = TxnRequest(success=[{}] * requests.INSPECTED_PARTS_MAX).SerializeToString()
    for _ in range(RECORDS_MAX):
        told.log.backlog.add(lambda: go.wait(60) and "{}")
    assert not told.log.delays(TxnRequest, raw[:100])
    assert not told.log.delays(PutRequest, raw)
    decoder = Decoder(Version(3, 6), len(raw), told.log)
    parsing = asyncio.ensure_future(
        parse_txn(raw, FairSemaphore(1), told.log) if route == "grpc" else decoder.parse_txn(raw)
    )
    for _ in range(1000):
        await asyncio.sleep(0)
    assert not parsing.done()
    go.set()
    assert (await parsing).SerializeToString() == raw
    await told.log.backlog.close()
    assert len(told.lines) == RECORDS_MAX


def test_every_written_key_is_listed_however_many_compares_precede_it() -> None:
    told, written = Lines(), [f"k{number}" for number in range(TOUCHES_MAX + 5)]
    puts = [{"request_put": {"key": key.encode()}} for key in written]
    compares = [{"key": b"c"}] * (TOUCHES_MAX + 1)
    told.report(TXN, TxnRequest(compare=compares, success=[{"request_txn": {"success": puts}}]))
    assert [one["put"] for one in told.lines[0]["keys"] if "put" in one] == written
    assert told.lines[0]["more_keys"] == 1


@pytest.mark.parametrize(
    ("request_", "listed"),
    [
        (election_pb2.ProclaimRequest(leader={"key": b"/k"}), {"put": "/k"}),
        (election_pb2.ResignRequest(leader={"key": b"/k"}), {"delete": "/k"}),
        (election_pb2.CampaignRequest(name=b"/e", lease=31), {"put": "/e/1f"}),
        (lock_pb2.LockRequest(name=b"/l"), {"put": "/l/", "range_end": "/l0"}),
    ],
)
def test_locks_and_elections_list_the_key_that_they_write(told: Lines, request_, listed) -> None:
    told.report("/v3electionpb.Election/Any", request_)
    assert told.lines[0]["keys"] == [listed]


@pytest.mark.parametrize("response", [b"", b"\x12\x00"])
def test_response_without_header_has_no_revision(told: Lines, response: bytes) -> None:
    call = EndedCall(0.1, Client(), PutRequest, b"", response)
    told.log.report(PUT, call)
    assert "revision" not in told.lines[0]
