"""Transactions: compares, then the operations of one branch, in one revision.

All branches, nested ones included, are decided before the first write, so a nested compare does not
see the outer transaction's puts. The operations are then checked, puts before ranges as in stock,
and only then applied. So a transaction is atomic.

Nothing here recurses: stock accepts nesting deeper than Python's recursion limit.

Source: docs/facts/client.md, "Transactions"; order of checks, timing of nested compares, and inner
response headers as in stock 3.5.1 and 3.4.23.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from kvorum.errors import AnswerTooLargeError, CorruptionError, KeyNotFoundError, LeaseNotFoundError
from kvorum.mvcc.compares import CompareResults, all_hold
from kvorum.mvcc.long_reads import range_within
from kvorum.mvcc.requests import (
    WRITE_RESPONSE_BYTES_MAX,
    check_range_in,
    delete_range_in,
    put_in,
    range_at,
    range_bound,
    response_head,
    revision_header,
    txn_head,
)
from kvorum.mvcc.store import Store
from kvorum.mvcc.write import WriteTxn
from kvorum.proto.alarms import damage_status
from kvorum.proto.intervals import IntervalSet
from kvorum.proto.rpc_pb2 import (
    PutRequest,
    TxnRequest,
)

_PUT, _RANGE = "request_put", "request_range"
_DELETE_RANGE, _TXN = "request_delete_range", "request_txn"

Step = tuple[str | None, Any]
"""An operation's kind and request. For a nested transaction, the request is its plan."""

_NO_RESPONSE: Final = b"\x1a\0"
# A nested transaction's response has an empty header.
_EMPTY_HEADER: Final = b"\x0a\x00"


def apply_txn(
    store: Store,
    request: TxnRequest,
    *,
    awaited: bool = True,
    max_response_bytes: int = WRITE_RESPONSE_BYTES_MAX,
) -> bytes:
    """Run a transaction. Returns its response body, without the header.

    If no client here has `awaited` it, only the writes run. All members check and reject alike.

    Raises:
        KeyNotFoundError: ignore_value or ignore_lease for a missing key.
        LeaseNotFoundError: a put names a lease that does not exist.
        FutureRevisionError, CompactedError: a range names an unreadable revision.
        AnswerTooLargeError: the response exceeds `max_response_bytes`. All writes were applied.
        StatusError: the response needs a damaged value. All writes were applied.
    """
    plan = planned(store, request)
    plan.check(store)
    store.counters.txns += len(plan.steps) > 1
    revision, txn = store.revision, store.begin()
    body: bytes | None = b""
    if awaited:
        body = _run(store, txn, plan, max_response_bytes)
    else:
        _change(store, txn, plan.walk())
    txn.end()
    if body is None:
        raise AnswerTooLargeError.after(revision)
    return body


def is_serializable(request: TxnRequest) -> bool:
    """Return whether every range of a read-only transaction is serializable."""
    return all(
        operation.request_range.serializable
        for branch in (request.success, request.failure)
        for operation in branch
        if operation.HasField("request_range")
    )


def planned(store: Store, request: TxnRequest) -> Plan:
    """Evaluate all compares and return the plan."""
    plan = Plan()
    held: CompareResults = {}
    nested = [(plan, request)]
    for inner_plan, inner_request in nested:  # the list grows during the loop
        inner_plan.decide(store, inner_request, held, nested)
    return plan


class Plan:
    """The branch that a transaction takes, with the plans of its nested transactions."""

    __slots__ = ("steps", "succeeded")

    def decide(
        self,
        store: Store,
        request: TxnRequest,
        held: CompareResults,
        nested: list[tuple[Plan, TxnRequest]],
    ) -> None:
        """Choose the branch, and append its nested transactions to `nested`."""
        self.succeeded = all_hold(store, request.compare[:], held)  # slices iterate faster
        self.steps: list[Step] = []
        for operation in (request.success if self.succeeded else request.failure)[:]:
            kind = operation.WhichOneof("request")
            if kind == _TXN:
                inner = Plan()
                nested.append((inner, operation.request_txn))
                self.steps.append((kind, inner))
            else:
                self.steps.append((kind, kind and getattr(operation, kind)))

    def walk(self) -> Iterator[Step]:
        """Iterate over the operations in execution order."""
        return _walk([iter(self.steps)])

    def check(self, store: Store) -> None:
        """Reject a plan that cannot run, before anything is written."""
        if len(self.steps) == 1:
            # Fast path for a single operation, as kube-apiserver sends.
            kind, request = self.steps[0]
            if kind == _PUT:
                _check_put(store, request, deleted=())
                return
            if kind == _RANGE:
                check_range_in(store, request)
                return
        deleted = IntervalSet()
        ranges = []
        for kind, request in self.walk():
            if kind == _PUT:
                _check_put(store, request, deleted)
            elif kind == _RANGE:
                ranges.append(request)
            elif kind == _DELETE_RANGE:
                end = range_bound(request.range_end)
                deleted.add(request.key, request.key + b"\0" if end is None else end or None)
        for request in ranges:
            check_range_in(store, request)


def _check_put(store: Store, request: PutRequest, deleted: IntervalSet | tuple[()]) -> None:
    """Check a put, and take its key out of `deleted`: the keys that earlier steps have deleted."""
    key = request.key
    # A transaction can delete a key and then put it (see the quirks in `checks`). Stock checks only
    # the prior state, and panics if the key is gone.
    if (request.ignore_value or request.ignore_lease) and (
        key in deleted or not store.index.count(key, end=None)
    ):
        raise KeyNotFoundError
    if request.lease and not store.lessor.exists(request.lease):
        raise LeaseNotFoundError
    if deleted:
        deleted.remove(key)


# Operations.


def _run(store: Store, txn: WriteTxn, plan: Plan, max_response_bytes: int) -> bytes | None:
    """Run a plan. Returns the response body, or None if it would exceed `max_response_bytes`.

    Even then, or if a read meets damage, all remaining writes run, as they do on other members.
    """
    steps, parts = iter(plan.steps), [txn_head(plan.succeeded)]
    outer: list[tuple[Iterator[Step], list[bytes]]] = []
    """The steps and parts of the enclosing transactions."""
    while True:
        for kind, request in steps:
            if kind == _TXN:
                outer.append((steps, parts))
                steps, parts = iter(request.steps), [txn_head(request.succeeded)]
                break
            try:
                op_parts = _run_one(store, txn, kind, request, max_response_bytes)
            except CorruptionError:  # an operation reads before it writes
                remaining = [*(around for around, _ in outer), steps, iter([(kind, request)])]
                _change(store, txn, _walk(remaining))
                txn.end()
                raise damage_status() from None
            if op_parts is None:
                _change(store, txn, _walk([*(around for around, _ in outer), steps]))
                return None
            max_response_bytes -= len(op_parts[-1])
            parts += op_parts
        else:
            body = b"".join(parts)
            if not outer:
                return body
            steps, parts = outer.pop()
            parts += (response_head(b"\x22", len(_EMPTY_HEADER) + len(body)), _EMPTY_HEADER, body)


def _run_one(
    store: Store, txn: WriteTxn, kind: str | None, request: Any, max_response_bytes: int
) -> tuple[bytes, ...] | None:
    """Run one operation. Returns its response parts, or None if they are too large."""
    body: bytes | None
    if kind == _PUT:
        tag, body = b"\x12", put_in(store, txn, request, awaited=True)
    elif kind == _RANGE:
        if request.range_end:
            tag, body = b"\x0a", range_within(store, request, txn.revision, max_response_bytes)
        else:
            tag, body = b"\x0a", range_at(store, request, txn.revision)
    elif kind == _DELETE_RANGE:
        tag, body = b"\x1a", delete_range_in(store, txn, request, max_response_bytes)
    else:
        # `checks` rejects an empty operation. One that another member proposed gets an empty
        # response.
        return (_NO_RESPONSE,)
    if body is None or len(body) > max_response_bytes:
        return None
    head = revision_header(txn.revision)
    return response_head(tag, len(head) + len(body)), head, body


def _change(store: Store, txn: WriteTxn, steps: Iterable[Step]) -> None:
    """Apply the writes of `steps`, without building a response."""
    for kind, request in steps:
        if kind == _PUT:
            put_in(store, txn, request, awaited=False)
        elif kind == _DELETE_RANGE:
            delete_range_in(store, txn, request, max_bytes=None)  # None: no response


def _walk(outer: list[Iterator[Step]]) -> Iterator[Step]:
    """Yield the remaining operations of a stack of nested transactions."""
    while outer:
        for step in outer[-1]:
            if step[0] == _TXN:
                outer.append(iter(step[1].steps))
                break
            yield step
        else:
            outer.pop()
