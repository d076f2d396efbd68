"""Reading without a quorum: a member answers from its own copy, which may be out of date."""

from __future__ import annotations

from copy import copy
from dataclasses import replace

from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.client.kv import KV
from kvorum.console.api.call import Console
from kvorum.ops.keys.browse import Browser
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse, TxnRequest, TxnResponse


def with_serializable_reads(console: Console) -> Console:
    """Return the same console, on the same connections, whose reads of keys bypass Raft."""
    client = copy(console.client)
    client.kv = _SerializableKV(client.transport)
    return replace(console, client=client, browser=Browser(client), allow_writes=False)


class _SerializableKV(KV):
    __slots__ = ()

    async def range(self, request: RangeRequest, *, timeout_s: Timeout = DEFAULT) -> RangeResponse:
        request.serializable = True
        return await super().range(request, timeout_s=timeout_s)

    async def commit(self, request: TxnRequest, *, timeout_s: Timeout = DEFAULT) -> TxnResponse:
        for operation in request.success:
            assert operation.HasField("request_range")
            operation.request_range.serializable = True
        return await super().commit(request, timeout_s=timeout_s)
