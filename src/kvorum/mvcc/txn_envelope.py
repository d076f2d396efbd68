"""Transactions in a form that every version of etcd applies alike.

Stock members differ from each other on three points:

- All but the proposer drop top-level ranges, so only the proposer rejects a transaction whose range
  names a compacted or future revision.
- Before 3.6, a nested write is not checked against a stale auth revision.
- Before 3.6, a nested put is not rejected under NOSPACE.

An envelope removes the differences. It has no compares, so it runs its success branch: the
original transaction, whose ranges are nested now and stay. Its failure branch never runs, but holds
one of the original's writes at the top level, where every version checks it.

Source: stock 3.5.1 and 3.6.16 in mixed clusters (`tests/interop/test_mixed_differential.py`).
"""

from typing import Final

from kvorum.errors import KeyNotFoundError
from kvorum.proto.ranges import EVERYTHING_AFTER
from kvorum.proto.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest
from kvorum.proto.txns import txn_parts
from kvorum.proto.wire import delimited

OPEN_END: Final = delimited(b"\x12", EVERYTHING_AFTER)
"""Occurs in the canonical encoding of every transaction that deletes from a key onwards."""

_UNKNOWN_TARGET: Final = 127
_SUCCESS, _FAILURE, _REQUEST_TXN = b"\x12", b"\x1a", b"\x22"


def envelope(request: TxnRequest, encoded: bytes) -> bytes:
    """Return the encoded envelope of `request`, given its canonical encoding."""
    wrapped = delimited(_SUCCESS, delimited(_REQUEST_TXN, encoded))
    parts = list(txn_parts(request))  # the compares and operations, nested ones included
    if puts := [part.key for kind, part in parts if kind == "request_put"]:
        write = RequestOp(request_put=PutRequest(key=min(puts, key=len)))
    elif deletes := [part for kind, part in parts if kind == "request_delete_range"]:
        first = DeleteRangeRequest(key=deletes[0].key, range_end=deletes[0].range_end)
        write = RequestOp(request_delete_range=first)
    else:
        return wrapped
    return wrapped + delimited(_FAILURE, write.SerializeToString())


def enveloped(request: TxnRequest) -> TxnRequest:
    """Return the transaction inside an envelope."""
    return request.success[0].request_txn


def ignore_lease_targets(request: TxnRequest) -> None:
    """Rewrite the lease compares that a 3.2 member proposed, to what they mean in 3.2.

    Such a member proposes them without their operand, and evaluates LEASE as an unknown target.
    """
    for compare in request.compare:
        if compare.target == Compare.LEASE and not compare.HasField("lease"):
            compare.target = _UNKNOWN_TARGET  # type: ignore[assignment]  # an enum's number


def check_no_reuse_after_delete(request: TxnRequest, deleted: bytes | None = None) -> bytes | None:
    """Reject a put that keeps the value or lease of a key that the transaction may have deleted.

    The check for duplicate keys overlooks open-ended deletes, and stock panics on such a put.
    All keys from `deleted` on may be gone before the transaction. Returns that bound after it.

    Raises:
        KeyNotFoundError
    """
    bounds = []
    for branch in (request.success, request.failure):
        gone_from = deleted
        for operation in branch:
            put, delete = operation.request_put, operation.request_delete_range
            if operation.HasField("request_txn"):
                gone_from = check_no_reuse_after_delete(operation.request_txn, gone_from)
            elif delete.range_end == EVERYTHING_AFTER:
                gone_from = min(gone_from or delete.key, delete.key)
            elif (put.ignore_value or put.ignore_lease) and gone_from and put.key >= gone_from:
                raise KeyNotFoundError
        if gone_from:
            bounds.append(gone_from)
    return min(bounds, default=None)
