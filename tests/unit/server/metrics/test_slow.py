"""Slow applies and reads are counted, and told in stock's words."""

from pathlib import Path

from kvorum.proto import entries
from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest, RequestOp, TxnRequest
from kvorum.server.metrics.counters import MemberCounters
from kvorum.server.metrics.slow import SlowRequests
from tests.support.odd_requests import nested_txn
from tests.support.server.fakes import recording_log
from tests.support.server.members import put, running

MESSAGE = "apply request took too long"


def test_slow_apply_logs_entry_and_response_size() -> None:
    log, events = recording_log()
    counters = MemberCounters()
    slow = SlowRequests(0.1, counters, log)
    data = entries.encode(entries.PUT, PutRequest(key=b"a", value=b"b").SerializeToString(), 7)
    slow.applied(0.2505, data, b"1234")
    (event,) = events
    assert event.message == MESSAGE
    assert dict(event.fields) == {
        "took": "250.5ms",
        "expected-duration": "100ms",
        "prefix": "",
        "request": 'header:<ID:7 > put:<key:"a" value_size:1 >',
        "response": "size:4",
    }
    assert counters.slow_applies == 1


def test_slow_apply_logs_error() -> None:
    log, events = recording_log()
    error = ValueError("no")
    data = entries.encode(entries.PUT, PutRequest(key=b"a").SerializeToString(), 7)
    SlowRequests(0.1, MemberCounters(), log).applied(1, data, error)
    (event,) = events
    assert event.fields["error"] is error
    assert event.fields["response"] == ""


def test_slow_apply_of_deeply_nested_txn_is_logged() -> None:
    log, events = recording_log()
    data = entries.encode(entries.TXN, nested_txn(3000, b""), 7)
    SlowRequests(0.1, MemberCounters(), log).applied(1, data, b"1234")
    (event,) = events
    assert event.fields["request"] == "txn:<nested too deep to be shown>"


def test_failed_read_index_is_counted_by_reason() -> None:
    log, _ = recording_log()
    counters = MemberCounters()
    slow = SlowRequests(0.1, counters, log)
    slow.no_read_index(7, has_leader=True)
    slow.no_read_index(7, has_leader=False)
    assert (counters.slow_reads, counters.reads_failed) == (1, 1)


async def test_every_slow_request_is_logged(tmp_path: Path) -> None:
    """With a limit that all of them exceed."""
    log, events = recording_log()
    async with running(tmp_path, warning_apply_duration_s=1e-9) as server:
        api = server.api
        api._range_reader._slow = SlowRequests(1e-9, server.counters, log)
        await put(server, b"k", b"12345")
        before = server.counters.slow_applies
        assert before >= 1  # the put; what a start proposes may count, too
        api.range(RangeRequest(key=b"k"))
        operation = RequestOp(request_range=RangeRequest(key=b"k"))
        request = TxnRequest(success=[operation])
        api.txn(request, request.SerializeToString())
        assert server.counters.slow_applies == before + 2
    texts = [(one.fields["prefix"], one.fields["request"]) for one in events]
    assert ("read-only range ", 'key:"k" ') in texts
    assert (
        "read-only txn ",
        'compare:<> success:<request_range:<key:"k" > > failure:<>',
    ) in texts
    counts = [one.fields["response"].partition(" size:")[0] for one in events]
    assert counts == ["range_response_count:1", "responses:<range_response_count:1>"]


async def test_fast_request_is_not_logged(tmp_path: Path) -> None:
    async with running(tmp_path, warning_apply_duration_s=3600.0) as server:
        await put(server, b"k")
        server.api.range(RangeRequest(key=b"k"))
        assert server.counters.slow_applies == 0


async def test_cancelled_response_is_logged_and_counted(tmp_path: Path) -> None:
    log, events = recording_log()
    async with running(tmp_path) as server:
        server.slow._log = log
        server.api._range_reader.charge(10**9)  # the next read is deferred
        read = server.api.range(RangeRequest(key=b"a", range_end=b"b", serializable=True))
        (await read.start("client")).dropped("a reason")
        assert server.reads.long.refused_total == 1
    (event,) = (one for one in events if one.message == "cancelled a large response")
    assert event.fields == {
        "reason": "a reason",
        "request": 'key:"a" range_end:"b" serializable:true ',
    }
