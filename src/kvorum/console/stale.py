"""Reading without a quorum: a member answers from its own copy, which may be out of date."""

from kvorum.client.calls.call import DEFAULT, Timeout
from kvorum.console.cluster_id import CheckedKV
from kvorum.proto.rpc_pb2 import RangeRequest, RangeResponse, TxnRequest, TxnResponse


class SerializableKV(CheckedKV):
    """Makes every read serializable. `CheckedKV` checks the cluster ID of the response."""

    __slots__ = ()

    async def range(self, request: RangeRequest, *, timeout_s: Timeout = DEFAULT) -> RangeResponse:
        request.serializable = True
        return await super().range(request, timeout_s=timeout_s)

    async def commit(self, request: TxnRequest, *, timeout_s: Timeout = DEFAULT) -> TxnResponse:
        for op in request.success:
            if op.HasField("request_range"):
                op.request_range.serializable = True
        return await super().commit(request, timeout_s=timeout_s)
