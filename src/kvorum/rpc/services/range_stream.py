"""etcdserverpb.KV.RangeStream (etcd 3.7): a range in chunks. See `kvorum.mvcc.range_stream`.

Reading pauses while more than `UNSENT_BYTES_MAX` are unsent, so a call buffers at most that plus
one chunk. Other requests are served between chunks.
"""

from typing import Final

from kvorum.logs.logger import Logger
from kvorum.proto.rpc_pb2 import RangeRequest
from kvorum.proto.wire import varint
from kvorum.rpc.grpc.calls import Call, CallHandler
from kvorum.rpc.services.streamed import ServerStreamingCall
from kvorum.server.interfaces.clients import KvServer
from kvorum.server.scheduling.time_budget import next_turn

PATH: Final = "/etcdserverpb.KV/RangeStream"
UNSENT_BYTES_MAX: Final = 512 * 1024
_RANGE_RESPONSE_TAG: Final = b"\x0a"


def stream_range(server: KvServer, call: Call, log: Logger) -> CallHandler:
    async def handler(request: RangeRequest, to: ServerStreamingCall) -> None:
        async for chunk in server.range_stream(request):
            await to.send(_frame(chunk), UNSENT_BYTES_MAX)
            await next_turn()  # see `server.scheduling.time_budget`

    return ServerStreamingCall(call, handler, log)


def _frame(chunk: bytes) -> bytes:
    """Wrap a chunk in a RangeStreamResponse, after gRPC's prefix (uncompressed, length)."""
    head = _RANGE_RESPONSE_TAG + varint(len(chunk))
    return b"\0%b%b%b" % ((len(head) + len(chunk)).to_bytes(4, "big"), head, chunk)
