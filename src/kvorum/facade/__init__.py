"""`Etcd` and `AsyncEtcd`: the high-level clients, built on `kvorum.client`."""

from kvorum.client.errors import LockLostError
from kvorum.facade.cache import AsyncCache
from kvorum.facade.etcd import AsyncEtcd
from kvorum.facade.lease import AsyncLease
from kvorum.facade.lock import AsyncElection, AsyncLock, LockTimeoutError
from kvorum.facade.settings import Settings
from kvorum.facade.sync import Cache, Election, Etcd, Lease, Lock, Watch
from kvorum.facade.transactions import Transactions
from kvorum.facade.values import Entry, Event, TransactionResult
from kvorum.facade.watch import AsyncWatch

__all__ = [
    "AsyncCache",
    "AsyncElection",
    "AsyncEtcd",
    "AsyncLease",
    "AsyncLock",
    "AsyncWatch",
    "Cache",
    "Election",
    "Entry",
    "Etcd",
    "Event",
    "Lease",
    "Lock",
    "LockLostError",
    "LockTimeoutError",
    "Settings",
    "TransactionResult",
    "Transactions",
    "Watch",
]
