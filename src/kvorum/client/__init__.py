"""An asyncio gRPC client for the etcd v3 API. Works with Kvorum and with stock etcd.

    from kvorum.client import Client

    async with Client(["127.0.0.1:2379"]) as client:
        await client.kv.put(b"greeting", b"hello")

Requests and responses are the protobuf messages in `kvorum.proto.rpc_pb2`. Server errors are raised
as the classes in `kvorum.errors`, and transport errors as those in `kvorum.client.errors`.
"""

# Names are loaded on first use, so that `calls.blocking` can be imported without asyncio.
lazy from kvorum.client.cache import Change, PrefixCache
lazy from kvorum.client.calls.endpoint import Endpoint, TlsUse, parse_endpoint
lazy from kvorum.client.calls.tls import TlsOptions
lazy from kvorum.client.calls.transport import Failure
lazy from kvorum.client.client import Client
lazy from kvorum.client.concurrency.election import Election, ElectionHold
lazy from kvorum.client.concurrency.mutex import Mutex, MutexHold
lazy from kvorum.client.concurrency.session import Session
lazy from kvorum.client.errors import (
    ClientClosedError,
    ClusterRestoredError,
    ConnectDeadlineError,
    ConnectionFailedError,
    ConnectionLostError,
    DeadlineExceededError,
    LockLostError,
    TransportError,
    describe,
    describe_status,
)
lazy from kvorum.client.keepalive import KeepAlive
lazy from kvorum.client.maintenance import SnapshotPart
lazy from kvorum.client.mirror import Mirror
lazy from kvorum.client.options import ClientOptions, WatchLimits
lazy from kvorum.client.txn import (
    Txn,
    compare_create,
    compare_lease,
    compare_mod,
    compare_value,
    compare_version,
    op_delete,
    op_get,
    op_put,
)
lazy from kvorum.client.watcher import Watcher
lazy from kvorum.proto.ranges import EVERYTHING_AFTER, from_key_range, prefix_end, prefix_range

__all__ = [
    "EVERYTHING_AFTER",
    "Change",
    "Client",
    "ClientClosedError",
    "ClientOptions",
    "ClusterRestoredError",
    "ConnectDeadlineError",
    "ConnectionFailedError",
    "ConnectionLostError",
    "DeadlineExceededError",
    "Election",
    "ElectionHold",
    "Endpoint",
    "Failure",
    "KeepAlive",
    "LockLostError",
    "Mirror",
    "Mutex",
    "MutexHold",
    "PrefixCache",
    "Session",
    "SnapshotPart",
    "TlsOptions",
    "TlsUse",
    "TransportError",
    "Txn",
    "WatchLimits",
    "Watcher",
    "compare_create",
    "compare_lease",
    "compare_mod",
    "compare_value",
    "compare_version",
    "describe",
    "describe_status",
    "from_key_range",
    "op_delete",
    "op_get",
    "op_put",
    "parse_endpoint",
    "prefix_end",
    "prefix_range",
]
