"""Bursts of reads and huge transactions leave the event loop to others."""

import asyncio
import threading
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum.errors import (
    DuplicateKeyError,
    ReadTooLargeError,
    RequestTooLargeError,
    TooManyKeysError,
)
from kvorum.mvcc import checks, txn_limits
from kvorum.mvcc.work import INLINE_WORK_MAX
from kvorum.proto.fast_path import parse_fast_get
from kvorum.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    RangeRequest,
    TxnRequest,
    TxnResponse,
)
from kvorum.proto.txns import txn_parts
from kvorum.server.api import rbac_policy
from kvorum.server.metrics.request_text import request_text
from kvorum.server.scheduling.long_reads import await_response
from kvorum.server.server import EtcdServer
from tests.support.mvcc.stores import put_op, range_op, txn_op
from tests.support.server.members import put, rows, running

MEGABYTE = b"v" * 1_000_000


@pytest.mark.parametrize("kind", ["get", "range", "txn"])
async def test_burst_of_reads_is_answered_inline_up_to_a_bound(
    server: EtcdServer, kind: str
) -> None:
    await put(server, b"k", MEGABYTE)
    txn = TxnRequest(success=[range_op(b"k")])

    def read() -> Any:
        if kind == "txn":
            return server.api.txn(txn, txn.SerializeToString())
        prefix = RangeRequest(key=b"k", range_end=b"l")
        return server.api.range(parse_fast_get(b"\x0a\x01k") if kind == "get" else prefix)

    responses = [read() for _ in range(60)]
    assert 0 < sum(isinstance(response, bytes) for response in responses) < 20
    answers = await asyncio.gather(*(await_response(response) for response in responses))
    assert all(bytes(answer) == responses[0] for answer in answers)
    assert isinstance(read(), bytes), "the next iteration of the loop has a new budget"


async def test_deletion_returns_its_previous_values_or_deletes_nothing(
    server: EtcdServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def delete(end: bytes) -> DeleteRangeResponse:
        request = DeleteRangeRequest(key=b"k", range_end=end, prev_kv=True)
        response = await server.api.delete_range(request, request.SerializeToString())
        return DeleteRangeResponse.FromString(response)

    for number in range(9):
        await put(server, b"k%d" % number, MEGABYTE)
    monkeypatch.setattr(txn_limits, "WRITE_RESPONSE_BYTES_MAX", 8_500_000)
    with pytest.raises(ReadTooLargeError):
        await delete(b"l")
    assert len((await delete(b"k8")).prev_kvs) == 8
    assert not server.state.store.pins


async def test_txn_of_huge_compares_is_rejected_in_bounded_steps(server: EtcdServer) -> None:
    compare = Compare(key=b"k", target=Compare.VALUE, result=Compare.NOT_EQUAL, value=b"x")
    request = TxnRequest(success=[txn_op(compare=[compare] * 64)] * 64)
    await put(server, b"k", MEGABYTE)
    store, index = server.state.store, server.state.applied.index
    work = store.work
    response = asyncio.ensure_future(server.api.txn(request, request.SerializeToString()))
    while not response.done():
        assert store.work - work < 2 * INLINE_WORK_MAX
        work = store.work
        await asyncio.sleep(0)
    assert isinstance(response.exception(), TooManyKeysError)
    assert server.state.applied.index == index
    assert not store.pins


@pytest.mark.pure
async def test_large_nested_txn_is_validated_off_the_event_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    threads, check_put = set(), checks.check_put
    monkeypatch.setattr(
        checks, "check_put", lambda put: threads.add(threading.current_thread()) or check_put(put)
    )
    nested = [txn_op(*(put_op(b"%d/%d" % (i, j)) for j in range(40))) for i in range(40)]
    async with running(tmp_path) as server:
        request = TxnRequest(success=[*nested, nested[0]])
        with pytest.raises(DuplicateKeyError):
            await server.api.txn(request, request.SerializeToString())
        request = TxnRequest(success=nested)
        response = await server.api.txn(request, request.SerializeToString())
        assert len(TxnResponse.FromString(response).responses) == 40
        assert len(rows(server)) == 1600
    assert threading.current_thread() not in threads


def test_log_line_of_a_slow_request_shows_only_the_start_of_a_huge_one() -> None:
    assert request_text(RangeRequest(key=b"k" * 1_000_000)).endswith('k"...(1000000 bytes) ')
    assert len(request_text(TxnRequest(success=[txn_op(*[put_op(b"k")] * 64)] * 64))) < 20_000


@pytest.mark.parametrize("key_bytes", [100, 790_000])
async def test_size_limit_applies_to_a_nested_txn_without_its_envelope(
    server: EtcdServer, key_bytes: int
) -> None:
    async def nested_put(size: int) -> None:
        request = TxnRequest(success=[txn_op(put_op(b"k" * key_bytes, bytes(size - key_bytes)))])
        await server.api.txn(request, request.SerializeToString())

    await nested_put(1_572_864 - 64)
    with pytest.raises(RequestTooLargeError):
        await nested_put(1_572_864)


@pytest.mark.parametrize("count", [10, 2040, 2050, 100_000])
def test_gate_measures_a_nested_txn_without_encoding_a_huge_one(count: int) -> None:
    request = TxnRequest(success=[txn_op(compare=[Compare()] * count)])
    spy = Mock(wraps=request, compare=[], success=request.success, failure=[])
    assert rbac_policy._is_larger(spy, 4096) == (request.ByteSize() > 4096)
    assert spy.ByteSize.called == (count < 2048)


def test_empty_operations_count_as_parts_so_that_a_stepwise_check_pauses() -> None:
    assert len(list(txn_parts(TxnRequest(success=[{}] * 5)))) == 5
