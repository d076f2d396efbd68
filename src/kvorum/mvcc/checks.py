"""Request validation that needs no data, done before a proposal.

A request rejected here never reaches Raft. The checks run in stock's order, since a request can
fail several.

Source: docs/facts/client.md, "Reading keys", "Changing keys" and "Transactions"; order and quirks
as in stock 3.5.1 and 3.4.23.
"""

from collections.abc import Sequence
from typing import Final

from kvorum.errors import (
    DuplicateKeyError,
    EmptyKeyError,
    InvalidSortOptionError,
    KeyNotFoundError,
    LeaseProvidedError,
    TooManyOpsError,
    ValueProvidedError,
)
from kvorum.mvcc.version_compat import V3_6, Rules
from kvorum.proto.fast_requests import FastPut
from kvorum.proto.intervals import IntervalSet
from kvorum.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from kvorum.runtime.clock import let_threads_run

MAX_TXN_OPS_DEFAULT = 128
"""Source: etcd --max-txn-ops."""

WRITES, READS_AT_REVISION, NESTS, UNCHECKED = 1, 2, 4, 8
"""Bit flags that classify a transaction; `check_txn` returns them."""
Lookup = Compare | RangeRequest | DeleteRangeRequest
"""A read of a transaction: a compare, a range, or a deletion with `prev_kv`."""
NESTED_INLINE_BYTES_MAX = 4096
"""A larger transaction with nested ones is validated on a thread: see `check_txn`."""
SINGLE_KEYS_MAX = 16
"""Single keys that a transaction may read, of any size, without its work being counted."""

_SORT_ORDERS = range(3)
_SORT_TARGETS = range(5)

# The range_end of "every key from here on".
_FROM_KEY = b"\0"
_BY_VALUE: Final = Compare.VALUE


def check_range(request: RangeRequest, rules: Rules = V3_6) -> None:
    """Reject a range without a key or, since 3.6, with an unknown sort option.

    Raises:
        EmptyKeyError, InvalidSortOptionError
    """
    if not request.key:
        raise EmptyKeyError
    if rules.check_sort_options and (
        request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS
    ):
        raise InvalidSortOptionError


def check_put(request: PutRequest | FastPut) -> None:
    """Reject a put without a key, or with a value or lease that it also asks to ignore.

    Raises:
        EmptyKeyError, ValueProvidedError, LeaseProvidedError
    """
    if not request.key:
        raise EmptyKeyError
    if request.ignore_value and request.value:
        raise ValueProvidedError
    if request.ignore_lease and request.lease:
        raise LeaseProvidedError


def check_delete_range(request: DeleteRangeRequest) -> None:
    """Reject a delete without a key.

    Raises:
        EmptyKeyError
    """
    if not request.key:
        raise EmptyKeyError


def check_txn(
    request: TxnRequest,
    rules: Rules = V3_6,
    max_ops: int = MAX_TXN_OPS_DEFAULT,
    lookups: list[Lookup] | None = None,
    nested: bool = True,
) -> int:
    """Reject a transaction with an invalid operation, too many, or a duplicate key.

    Args:
        request: the transaction. Its nested transactions lose their unknown fields.
        rules: selects the sort option check.
        max_ops: the limit of its longest list (compares, success, failure). The remainder is the
            limit of nested transactions.
        lookups: gets the reads of both branches, for `txn_limits`: ranges, compares of a range or
            a value, deletes with `prev_kv`, and stand-ins for a put's read of the previous value.
        nested: whether to check nested transactions, which can be slow: they multiply `max_ops`.

    Returns:
        0 if it is read-only. Otherwise it must go through Raft: `WRITES`, plus `READS_AT_REVISION`
            if a range names a revision, plus `NESTS`. As in stock, any nested transaction counts as
            a write. `UNCHECKED` if it has one and `nested` is False: repeat the check on a thread.

    Raises:
        TooManyOpsError, EmptyKeyError, KeyNotFoundError (an empty operation),
        DuplicateKeyError, and the errors of the operations' checks.
    """
    effects = _check_operations(request, rules, max_ops, [] if lookups is None else lookups, nested)
    if effects & UNCHECKED:
        return UNCHECKED
    if effects & WRITES:
        for branch in (request.success, request.failure):
            # A single operation, as kube-apiserver sends, cannot change a key twice.
            if effects & NESTS or len(branch) > 1:
                _check_duplicates(branch)
        return effects
    return 0


def is_small(lookups: Sequence[Lookup]) -> bool:
    """Return whether `lookups` are a few single keys, whose work is bounded for any data."""
    if len(lookups) > SINGLE_KEYS_MAX:
        return False
    for lookup in lookups:  # noqa: SIM110 - a generator would cost each transaction 0.4 µs
        if lookup.range_end:
            return False
    return True


def _check_operations(
    request: TxnRequest, rules: Rules, max_ops: int, lookups: list[Lookup], nested: bool
) -> int:
    """Run `check_txn`'s checks, except that of duplicate keys. Returns the flags of its result."""
    compares, success, failure = request.compare, request.success, request.failure
    used = max(len(compares), len(success), len(failure))  # of `max_ops`
    if used > max_ops:
        raise TooManyOpsError
    for compare in compares[:]:  # a slice is faster to iterate: it ends without an IndexError
        if not compare.key:
            raise EmptyKeyError
        if compare.range_end or compare.target == _BY_VALUE:
            lookups.append(compare)
    effects = 0
    for branch in (success, failure):
        for operation in branch[:]:
            kind = operation.WhichOneof("request")
            if kind == "request_range":
                range_request = operation.request_range
                check_range(range_request, rules)
                if range_request.revision:
                    effects |= READS_AT_REVISION
                lookups.append(range_request)
                continue
            effects |= WRITES
            if kind == "request_put":
                put = operation.request_put
                check_put(put)
                if put.ignore_value:  # apply reads that value, as it does for a compare
                    lookups.append(Compare(key=put.key, target=_BY_VALUE))
                if put.prev_kv:  # it returns what the key's deletion would
                    lookups.append(DeleteRangeRequest(key=put.key, prev_kv=True))
            elif kind == "request_delete_range":
                deletion = operation.request_delete_range
                check_delete_range(deletion)
                if deletion.prev_kv:
                    lookups.append(deletion)
            elif kind == "request_txn":
                if not nested:
                    return UNCHECKED
                let_threads_run()
                inner = operation.request_txn
                effects |= NESTS | _check_operations(inner, rules, max_ops - used, lookups, nested)
                # `entries.canonical` does this too, but protobuf stops at a depth of 64. It comes
                # after the check, which bounds the operations that it walks.
                inner.DiscardUnknownFields()
            else:
                raise KeyNotFoundError
    return effects


def _check_duplicates(operations: Sequence[RequestOp]) -> tuple[set[bytes], IntervalSet]:
    """Check a branch with its nested txns. Returns the keys put and the intervals deleted.

    Raises:
        DuplicateKeyError: a key is put twice, or put and deleted.

    Two quirks of stock are kept, as clients may rely on them: an open-ended delete (`range_end` of
    one zero byte) counts as deleting nothing, and a nested transaction's puts are not checked
    against the deletes of a later sibling.
    """
    deleted = IntervalSet()
    keys: list[bytes] = []
    nested: list[TxnRequest] = []
    for operation in operations[:]:
        kind = operation.WhichOneof("request")
        if kind == "request_put":
            keys.append(operation.request_put.key)
        elif kind == "request_txn":
            nested.append(operation.request_txn)
        elif kind == "request_delete_range":
            deletion = operation.request_delete_range
            if deletion.range_end != _FROM_KEY:
                deleted.add(deletion.key, deletion.range_end or deletion.key + b"\0")
    put: set[bytes] = set()
    for request in nested:
        _add_nested(request, put, deleted)
    for key in keys:
        if key in put or key in deleted:
            raise DuplicateKeyError
        put.add(key)
    return put, deleted


def _add_nested(request: TxnRequest, put: set[bytes], deleted: IntervalSet) -> None:
    """Merge a nested transaction's possible changes into those of its branch."""
    put_then, deleted_then = _check_duplicates(request.success)
    put_else, deleted_else = _check_duplicates(request.failure)
    # Only one branch runs, so both may change the same keys.
    both = put_then | put_else
    if not put.isdisjoint(both) or (deleted and any(key in deleted for key in both)):
        raise DuplicateKeyError
    put |= both
    deleted.add_all(deleted_then)
    deleted.add_all(deleted_else)
