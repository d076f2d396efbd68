"""The space quota (`--quota-backend-bytes`) and the NOSPACE alarm.

The size is that of the database file at the last commit, free pages included. A request is rejected
if the size plus its cost reaches the quota. NOSPACE is then raised cluster-wide, and all members
reject growth until the alarm is disarmed. A request without cost always passes (3.5.1 rejects even
a delete-only transaction).

A member that fills up through other members' proposals raises the alarm when it applies them. Their
responses are unaffected: the write has happened.

Source: etcd server/storage/quota.go (costs); docs/facts/client.md, "Quota and alarms"; observed on
3.5.1.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Any, Final

from kvorum.errors import NoSpaceError, WireError
from kvorum.golang.text import format_size
from kvorum.logs.logger import Logger
from kvorum.proto import entries
from kvorum.proto.fast_requests import FastPut
from kvorum.proto.rpc_pb2 import NOSPACE, AlarmRequest, PutRequest, RequestOp, TxnRequest
from kvorum.proto.txns import txn_parts
from kvorum.server.apply.alarms import Alarms
from kvorum.server.interfaces.coroutines import raise_after

PUT_OVERHEAD_BYTES: Final = 256
LEASE_BYTES: Final = 64
"""The cost of a put beyond its key and value, and the cost of a lease."""
QUOTA_BYTES_USUAL_MAX: Final = 8 << 30
"""Stock warns above this: such a database is slow to open, copy and defragment."""

ProposeOwn = Callable[[bytes, Any], "asyncio.Future[bytes]"]


class Quota:
    """Checks writes against the quota and raises NOSPACE.

    Args:
        limit_bytes: 0 disables the quota.
        size: returns the database size in bytes.
        has_joined: returns whether this member has applied its own addition.
    """

    def __init__(
        self,
        limit_bytes: int,
        *,
        size: Callable[[], int],
        member_id: int,
        alarms: Alarms,
        propose: ProposeOwn,
        has_joined: Callable[[], bool],
        log: Logger,
    ) -> None:
        self._limit_bytes: float = limit_bytes or math.inf
        self._size = size
        self._member_id = member_id
        self._alarms = alarms
        self._propose = propose
        self._has_joined = has_joined
        self._log = log
        self._raising: asyncio.Future[bytes] | None = None

    def within_quota(self, cost_bytes: int) -> bool:
        return self._size() + cost_bytes < self._limit_bytes

    def reject_no_space(self) -> asyncio.Future[bytes]:
        """Return a Future that raises NoSpaceError once the alarm is replicated."""
        is_raised = (self._member_id, NOSPACE) in self._alarms.active(NOSPACE)
        refusal = raise_after(None if is_raised else self._raise, NoSpaceError())
        return asyncio.ensure_future(refusal)

    def note_growth(self, txn: TxnRequest | None = None) -> None:
        """Check the quota after an applied write. A `txn` counts only if it has a put.

        Called for every write: 0.15 µs in pure Python.
        """
        if self._size() < self._limit_bytes or self._alarms.no_space:
            return
        if txn is None or has_put(txn):
            self._note_full()

    def _note_full(self) -> None:
        if self._raising is not None or not self._has_joined():
            return
        self._log.warn(
            "message exceeded backend quota; raising alarm",
            quota_size_bytes=self._limit_bytes,
            quota_size=format_size(int(self._limit_bytes)),
            error=NoSpaceError.text,
        )
        try:
            self._raise()
        except WireError:
            return  # stopping or overloaded: the next write retries

    def _raise(self) -> asyncio.Future[bytes]:
        """Propose the alarm, unless that is in flight."""
        if self._raising is None:
            request = AlarmRequest(
                action=AlarmRequest.ACTIVATE, memberID=self._member_id, alarm=NOSPACE
            )
            self._raising = self._propose(entries.ALARM, request)
            self._raising.add_done_callback(self._raised)
        return self._raising

    def _raised(self, future: asyncio.Future[bytes]) -> None:
        self._raising = None
        if not future.cancelled():
            future.exception()  # retrieved, so that asyncio does not log it


def put_cost(request: PutRequest | FastPut) -> int:
    """Return etcd's estimate of the bytes that a put adds to the database."""
    return PUT_OVERHEAD_BYTES + len(request.key) + len(request.value)


def txn_cost(request: TxnRequest) -> int:
    """Return the cost of a transaction's more expensive branch."""
    return max(sum(map(_operation_cost, branch)) for branch in (request.success, request.failure))


def _operation_cost(operation: RequestOp) -> int:
    if operation.HasField("request_txn"):
        return txn_cost(operation.request_txn)
    return put_cost(operation.request_put) if operation.HasField("request_put") else 0


def has_put(request: TxnRequest, *, nested: bool = True) -> bool:
    """Return whether a branch has a put. With `nested`, look into nested transactions."""
    return any(kind == "request_put" for kind, _ in txn_parts(request, nested=nested))


def log_quota(log: Logger, quota_backend_bytes: int, limit_bytes: int) -> None:
    """Log the effective quota, as stock does.

    Args:
        log: the logger.
        quota_backend_bytes: the flag's value.
        limit_bytes: the effective quota, or 0 if disabled.
    """
    quota_log = log.bound(quota_name="v3-applier")
    if not limit_bytes:
        quota_log.info("disabled backend quota", quota_size_bytes=quota_backend_bytes)
        return
    sizes = {"quota_size_bytes": limit_bytes, "quota_size": format_size(limit_bytes)}
    if quota_backend_bytes == 0:
        quota_log.info("enabled backend quota with default value", **sizes)
        return
    if limit_bytes > QUOTA_BYTES_USUAL_MAX:
        quota_log.warn(
            "quota exceeds the maximum value",
            **sizes,
            quota_maximum_size_bytes=QUOTA_BYTES_USUAL_MAX,
            quota_maximum_size=format_size(QUOTA_BYTES_USUAL_MAX),
        )
    quota_log.info("enabled backend quota", **sizes)
