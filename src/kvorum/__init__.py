"""Kvorum: etcd in Python.

from kvorum import Etcd

Etcd("127.0.0.1").put("greeting", "hello")
"""

__version__ = "0.10.0"

ETCD_VERSION = "3.6.18"
"""The etcd version that Kvorum emulates by default."""

# Every command imports this module, so the clients are loaded on first use, and `typing` never.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from kvorum.facade import (
        AsyncCache,
        AsyncElection,
        AsyncEtcd,
        AsyncHold,
        AsyncLease,
        AsyncLock,
        AsyncRegistration,
        AsyncWatch,
        AuthFailedError,
        Cache,
        ClientClosedError,
        ClientOptions,
        ClusterRestoredError,
        CompactedError,
        ConfigError,
        ConnectDeadlineError,
        DeadlineExceededError,
        Election,
        Entries,
        Entry,
        Etcd,
        Event,
        FutureRevisionError,
        Hold,
        KvorumError,
        Lease,
        LeaseNotFoundError,
        Lock,
        LockLostError,
        LockTimeoutError,
        NoSpaceError,
        PermissionDeniedError,
        Registration,
        RequestError,
        Settings,
        TlsOptions,
        TransactionResult,
        Transactions,
        TransientError,
        UnavailableError,
        Watch,
    )
else:

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from importlib import import_module  # noqa: PLC0415

        return getattr(import_module("kvorum.facade"), name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__} - {"TYPE_CHECKING"})


__all__ = [
    "ETCD_VERSION",
    "AsyncCache",
    "AsyncElection",
    "AsyncEtcd",
    "AsyncHold",
    "AsyncLease",
    "AsyncLock",
    "AsyncRegistration",
    "AsyncWatch",
    "AuthFailedError",
    "Cache",
    "ClientClosedError",
    "ClientOptions",
    "ClusterRestoredError",
    "CompactedError",
    "ConfigError",
    "ConnectDeadlineError",
    "DeadlineExceededError",
    "Election",
    "Entries",
    "Entry",
    "Etcd",
    "Event",
    "FutureRevisionError",
    "Hold",
    "KvorumError",
    "Lease",
    "LeaseNotFoundError",
    "Lock",
    "LockLostError",
    "LockTimeoutError",
    "NoSpaceError",
    "PermissionDeniedError",
    "Registration",
    "RequestError",
    "Settings",
    "TlsOptions",
    "TransactionResult",
    "Transactions",
    "TransientError",
    "UnavailableError",
    "Watch",
    "__version__",
]
