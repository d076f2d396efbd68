"""The storage quota: what is counted, what is refused, and the alarm that it raises."""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from kvorum.errors import CorruptClusterError, NoSpaceError, StatusError, WireError
from kvorum.logs.logger import Event, Logger
from kvorum.proto.rpc_pb2 import (
    AlarmRequest,
    AlarmResponse,
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from kvorum.server.api.member import MemberApi
from kvorum.server.apply.alarms import alarm_text
from kvorum.server.apply.quota import log_quota, put_cost, txn_cost
from kvorum.server.server import EtcdServer
from tests.support.mvcc.stores import delete_op, put_op, txn_op
from tests.support.server.members import DEADLINE_S, ask, put, put_nowait, rows, running
from tests.support.waiting import async_wait_until

NOSPACE, CORRUPT = 1, 2
ACTIVATE, DEACTIVATE = AlarmRequest.ACTIVATE, AlarmRequest.DEACTIVATE


async def done(response: Any) -> bytes:
    if isinstance(response, bytes):
        return response
    return bytes(await asyncio.wait_for(response, DEADLINE_S))


async def alarm(server: EtcdServer, action: int, kind: int = 0, member_id: int = 0) -> list[int]:
    """The kinds of the alarms that the answer holds."""
    request = AlarmRequest(action=action, alarm=kind, memberID=member_id)
    raw = await ask(server.api.alarm, request)
    return [int(one.alarm) for one in AlarmResponse.FromString(raw).alarms]


@pytest.mark.parametrize(
    ("success", "failure", "cost"),
    [
        ([], [], 0),
        ([delete_op(b"k")], [], 0),
        ([put_op(b"key", b"value")], [], 264),
        ([put_op(b"a"), put_op(b"b"), delete_op(b"c")], [], 514),
        ([put_op(b"a")], [put_op(b"a"), put_op(b"b")], 514),
        ([txn_op(put_op(b"a", b"x" * 1000))], [], 1257),
    ],
)
def test_txn_cost_is_that_of_larger_branch(
    success: list[RequestOp], failure: list[RequestOp], cost: int
) -> None:
    assert txn_cost(TxnRequest(success=success, failure=failure)) == cost
    assert put_cost(PutRequest(key=b"key", value=b"value", lease=2**62)) == 264


async def test_put_over_quota_fails_after_alarm_is_applied(server: EtcdServer) -> None:
    cost = 256 + len(b"k") + 42
    server.state.quota._limit_bytes = server.state.backend.size() + cost
    with pytest.raises(NoSpaceError):
        await put(server, b"k", b"v" * 42)
    assert await alarm(server, AlarmRequest.GET) == [NOSPACE]
    assert server.state.alarms.active() == [(server.member_id, NOSPACE)]
    await alarm(server, DEACTIVATE, NOSPACE, server.member_id)
    server.state.quota._limit_bytes = server.state.backend.size() + cost + 1
    await put(server, b"k", b"v" * 42)


async def test_many_rejected_writes_raise_one_alarm(tmp_path: Path) -> None:
    async with running(tmp_path, quota_backend_bytes=1) as server:
        before = server.state.applied.index
        refused = await asyncio.gather(
            *(put_nowait(server, b"%d" % n) for n in range(100)), return_exceptions=True
        )
        assert [type(error) for error in refused] == [NoSpaceError] * 100
        assert server.state.applied.index == before + 1


async def test_non_growing_request_passes_in_full_database(tmp_path: Path) -> None:
    async with running(tmp_path) as server:
        await put(server, b"old")
    async with running(tmp_path, quota_backend_bytes=1) as server:
        api = server.api

        async def txn(*operations: RequestOp) -> None:
            await ask(api.txn, TxnRequest(success=operations))

        await txn(delete_op(b"none"))
        await txn()
        assert server.state.alarms.active() == []
        with pytest.raises(NoSpaceError):
            await txn(put_op(b"k"))
        await txn(delete_op(b"old"))
        with pytest.raises(NoSpaceError):
            await txn(txn_op(put_op(b"inside")))
        assert rows(server) == {}


def requests_of(api: MemberApi) -> dict[str, Callable[[], Any]]:
    """One request of each kind, which would succeed if no alarm were active."""
    read = RequestOp(request_range=RangeRequest(key=b"k"))
    return {
        "put": partial(ask, api.put, PutRequest(key=b"k")),
        "txn put": partial(ask, api.txn, TxnRequest(success=[put_op(b"k")])),
        "txn put if not": partial(ask, api.txn, TxnRequest(success=[read], failure=[put_op(b"k")])),
        "grant": lambda: api.lease_grant(LeaseGrantRequest(TTL=60)),
        "delete": partial(ask, api.delete_range, DeleteRangeRequest(key=b"k")),
        "txn delete": partial(ask, api.txn, TxnRequest(success=[delete_op(b"k")])),
        "txn nested put": partial(ask, api.txn, TxnRequest(success=[txn_op(put_op(b"k"))])),
        "compact": partial(ask, api.compact, CompactionRequest(revision=2)),
        "revoke": partial(ask, api.lease_revoke, LeaseRevokeRequest(ID=7)),
        "range": lambda: api.range(RangeRequest(key=b"k")),
        "txn range": partial(ask, api.txn, TxnRequest(success=[read])),
        "txn of nothing": partial(ask, api.txn, TxnRequest()),
    }


GROWING = {"put", "txn put", "txn put if not", "txn nested put", "grant"}
READING = {"range", "txn range", "txn of nothing"}


@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize(
    ("kinds", "refused", "error"),
    [
        ([NOSPACE], GROWING, NoSpaceError),
        ([CORRUPT], None, CorruptClusterError),
        ([CORRUPT, NOSPACE], None, CorruptClusterError),
    ],
)
async def test_alarm_blocks_same_requests_as_stock(
    tmp_path: Path,
    kinds: list[int],
    refused: set[str] | None,
    error: type[WireError],
    restarted: bool,
) -> None:
    async with running(tmp_path) as server:
        await put(server, b"k")
        await put(server, b"k")
        await done(server.api.lease_grant(LeaseGrantRequest(TTL=600, ID=7)))
        for kind in kinds:
            assert await alarm(server, ACTIVATE, kind, server.member_id) == [kind]
        if not restarted:
            await check_refusals(server, refused, error)
    if restarted:
        async with running(tmp_path) as server:
            assert sorted(await alarm(server, AlarmRequest.GET)) == sorted(kinds)
            await check_refusals(server, refused, error)


async def check_refusals(
    server: EtcdServer, refused: set[str] | None, error: type[WireError]
) -> None:
    found = set()
    for name, request in requests_of(server.api).items():
        try:
            await done(request())
        except error:
            found.add(name)
    everything = set(requests_of(server.api))
    assert found == (everything - READING if refused is None else refused)


async def test_writes_resume_after_last_alarm_is_disarmed(server: EtcdServer) -> None:
    for member_id in (server.member_id, 42):
        assert await alarm(server, ACTIVATE, NOSPACE, member_id) == [NOSPACE]
    assert await alarm(server, DEACTIVATE, NOSPACE, 42) == [NOSPACE]
    with pytest.raises(NoSpaceError):
        await put(server, b"k")
    assert await alarm(server, DEACTIVATE, NOSPACE, server.member_id) == [NOSPACE]
    assert await alarm(server, DEACTIVATE, NOSPACE, server.member_id) == []
    await put(server, b"k")
    assert await alarm(server, AlarmRequest.GET) == []


async def test_full_database_raises_alarm_again_on_next_write(tmp_path: Path) -> None:
    async with running(tmp_path, quota_backend_bytes=1) as server:
        for _ in range(2):
            with pytest.raises(NoSpaceError):
                await put(server, b"k")
            assert await alarm(server, DEACTIVATE, NOSPACE, server.member_id) == [NOSPACE]


async def test_replicated_write_raises_alarm_on_full_member(tmp_path: Path) -> None:
    events: list[Event] = []
    async with running(tmp_path, quota_backend_bytes=1) as server:
        server.state.quota._log = Logger(events.append)
        request = PutRequest(key=b"k")
        server.state.applier.put(request)  # as an entry that another member proposed
        assert server.state.store.revision == 2
        await async_wait_until(lambda: server.state.alarms.no_space)
        with pytest.raises(NoSpaceError):
            server.state.applier.put(request)
    assert [event.message for event in events] == ["message exceeded backend quota; raising alarm"]


async def test_alarm_that_panics_stock_is_rejected(server: EtcdServer) -> None:
    with pytest.raises(StatusError, match="unknown alarm 7"):
        await alarm(server, ACTIVATE, 7, server.member_id)
    assert await alarm(server, ACTIVATE, 0, server.member_id) == []
    assert await alarm(server, AlarmRequest.GET) == []


@pytest.mark.parametrize(
    ("of", "text"),
    [
        ((5, NOSPACE), "memberID:5 alarm:NOSPACE "),
        ((5, CORRUPT), "memberID:5 alarm:CORRUPT "),
        ((0, NOSPACE), "alarm:NOSPACE "),
    ],
)
def test_alarms_are_logged_as_in_stock(of: tuple[int, int], text: str) -> None:
    assert alarm_text(of) == text


@pytest.mark.parametrize(
    ("configured", "limit", "lines"),
    [
        (0, 2 << 30, [("enabled backend quota with default value", "2.1 GB")]),
        (-1, 0, [("disabled backend quota", None)]),
        (16_000_000, 16_000_000, [("enabled backend quota", "16 MB")]),
        (8 << 30, 8 << 30, [("enabled backend quota", "8.6 GB")]),
        (
            9_000_000_000,
            9_000_000_000,
            [("quota exceeds the maximum value", "9.0 GB"), ("enabled backend quota", "9.0 GB")],
        ),
    ],
)
def test_effective_quota_is_logged(
    configured: int, limit: int, lines: list[tuple[str, str | None]]
) -> None:
    events: list[Event] = []
    log_quota(Logger(events.append), configured, limit)
    assert [(event.message, event.fields.get("quota-size")) for event in events] == lines
