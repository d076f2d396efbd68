"""An asyncio gRPC client for the etcd v3 API. Works with Kvorum and with stock etcd.

    from kvorum.client import Client

    async with Client(["127.0.0.1:2379"]) as client:
        await client.kv.put(b"greeting", b"hello")

Requests and responses are the protobuf messages in `kvorum.proto.rpc_pb2`. Server errors are raised
as the classes in `kvorum.errors`, and transport errors as those in `kvorum.client.errors`.
"""

# Names are loaded on first use, so that `calls.blocking` can be imported without asyncio.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from kvorum.client.cache import Change, PrefixCache
    from kvorum.client.calls.endpoint import Endpoint, TlsUse, parse_endpoint
    from kvorum.client.calls.tls import TlsOptions
    from kvorum.client.calls.transport import Failure
    from kvorum.client.client import Client
    from kvorum.client.concurrency.election import Election, ElectionHold
    from kvorum.client.concurrency.mutex import Mutex, MutexHold
    from kvorum.client.concurrency.session import Session
    from kvorum.client.errors import (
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
    from kvorum.client.keepalive import KeepAlive
    from kvorum.client.maintenance import SnapshotPart
    from kvorum.client.mirror import Mirror
    from kvorum.client.options import ClientOptions, WatchLimits
    from kvorum.client.txn import (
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
    from kvorum.client.watcher import Watcher
    from kvorum.proto.ranges import EVERYTHING_AFTER, from_key_range, prefix_end, prefix_range
else:
    _MODULES = (
        *(".errors", "..proto.ranges", ".options", ".calls.tls", ".calls.endpoint", ".txn"),
        *(".client", ".cache", ".keepalive", ".maintenance", ".mirror"),
        *(".concurrency.election", ".concurrency.mutex"),
    )
    """The first that has a name supplies it."""

    def __getattr__(name: str) -> object:
        from contextlib import suppress  # noqa: PLC0415
        from importlib import import_module  # noqa: PLC0415

        for module in _MODULES if name in __all__ else ():
            if (value := getattr(import_module(module, __name__), name, None)) is not None:
                return globals().setdefault(name, value)
        with suppress(ModuleNotFoundError):
            return import_module(f"{__name__}.{name}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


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
