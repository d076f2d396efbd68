"""etcdserverpb.KV."""

from typing import Final

from kvorum.logs.logger import Logger
from kvorum.proto.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
)
from kvorum.proto.versions import Version
from kvorum.rpc.grpc.routing import StreamMethods, UnaryMethods
from kvorum.rpc.services import range_stream
from kvorum.server.interfaces.clients import KvServer

RANGE_STREAM_SINCE: Final = Version(3, 7)


def streams(server: KvServer, log: Logger, version: Version) -> StreamMethods:
    if version < RANGE_STREAM_SINCE:
        return {}
    return {
        range_stream.PATH: (
            RangeRequest,
            lambda call: range_stream.stream_range(server, call, log),
        ),
    }


def methods(server: KvServer) -> UnaryMethods:
    return {
        "/etcdserverpb.KV/Range": (RangeRequest, server.range),
        "/etcdserverpb.KV/Put": (PutRequest, server.put),
        "/etcdserverpb.KV/DeleteRange": (DeleteRangeRequest, server.delete_range),
        "/etcdserverpb.KV/Txn": (TxnRequest, server.txn),
        "/etcdserverpb.KV/Compact": (CompactionRequest, server.compact),
    }
