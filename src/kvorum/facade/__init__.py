"""`Etcd` and `AsyncEtcd`: the high-level clients, built on `kvorum.client`."""

from kvorum.client import ClientOptions, TlsOptions
from kvorum.client.errors import (
    ClientClosedError,
    ClusterRestoredError,
    ConnectDeadlineError,
    DeadlineExceededError,
    LockLostError,
)
from kvorum.errors import (
    AuthFailedError,
    CompactedError,
    ConfigError,
    FutureRevisionError,
    KvorumError,
    LeaseNotFoundError,
    NoSpaceError,
    PermissionDeniedError,
    RequestError,
    TransientError,
    UnavailableError,
)
from kvorum.facade.cache import AsyncCache
from kvorum.facade.election import AsyncElection
from kvorum.facade.etcd import AsyncEtcd
from kvorum.facade.lease import AsyncLease
from kvorum.facade.lock import AsyncHold, AsyncLock, LockTimeoutError
from kvorum.facade.registration import AsyncRegistration
from kvorum.facade.settings import Settings
from kvorum.facade.sync import Cache, Election, Etcd, Hold, Lease, Lock, Registration, Watch
from kvorum.facade.transactions import Transactions
from kvorum.facade.values import Entries, Entry, Event, TransactionResult
from kvorum.facade.watch import AsyncWatch

__all__ = [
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
]
