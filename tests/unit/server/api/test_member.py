"""Requests for keys to one member."""

import pytest

from kvorum.errors import CompactedError, FutureRevisionError
from kvorum.proto.rpc_pb2 import CompactionRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from kvorum.server.server import EtcdServer
from tests.support.server.members import ask

NEWEST = 4


def put_and_read(revision: int) -> TxnRequest:
    put = RequestOp(request_put=PutRequest(key=b"new"))
    read = RequestOp(request_range=RangeRequest(key=b"k", revision=revision))
    return TxnRequest(success=[put, read])


async def test_txn_reading_compacted_revision_is_rejected_whole(server: EtcdServer) -> None:
    """`tests/interop/test_mixed_differential.py` shows that stock members reject it too."""
    api = server.api
    for _ in range(NEWEST - 1):
        await ask(api.put, PutRequest(key=b"k"))
    await ask(api.compact, CompactionRequest(revision=3))
    for revision, error in (
        (2, CompactedError),
        (-1, CompactedError),
        (9, FutureRevisionError),
    ):
        with pytest.raises(error):
            await ask(api.txn, put_and_read(revision))
    assert server.state.store.revision == NEWEST
    await ask(api.txn, put_and_read(NEWEST))
    assert server.state.store.revision == NEWEST + 1
