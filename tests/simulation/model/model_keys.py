"""The model of etcd's key-value requests, on plain dictionaries."""

import operator
from collections.abc import Collection, Iterator, Sequence
from typing import Any

from kvorum import errors
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.kv_pb2 import Event, KeyValue

FROM_KEY = b"\0"
"""As a range's end, it means that there is none."""
Keys = dict[bytes, KeyValue]
ErrorKind = type[errors.WireError]
_RESULTS = (operator.eq, operator.gt, operator.lt, operator.ne)
COMPARE_TARGETS = ("version", "create_revision", "mod_revision", "value", "lease")
_SORT_TARGETS = ("key", "version", "create_revision", "mod_revision", "value")


class Rejected(Exception):
    """The request changes nothing, and fails with an error of this kind."""

    def __init__(self, kind: ErrorKind) -> None:
        super().__init__(kind.__name__)
        self.kind = kind


def require(condition: object, otherwise: ErrorKind) -> None:
    if not condition:
        raise Rejected(otherwise)


def is_within(key: bytes, span: Any) -> bool:
    if not span.range_end:
        return key == span.key
    return span.key <= key and (span.range_end == FROM_KEY or key < span.range_end)


def find(keys: Keys, span: Any) -> list[KeyValue]:
    first, end = span.key, span.range_end
    if not end:
        return [keys[first]] if first in keys else []
    return [keys[key] for key in sorted(keys) if first <= key and (key < end or end == FROM_KEY)]


def is_filtered(request: rpc.RangeRequest) -> bool:
    return any(field.name.startswith(("min_", "max_")) for field, _ in request.ListFields())


def read(keys: Keys, request: rpc.RangeRequest) -> rpc.RangeResponse:
    found = find(keys, request)
    count, limit = len(found), max(request.limit, 0)
    if request.count_only:
        return rpc.RangeResponse(count=count)
    if is_filtered(request):
        found = [kv for kv in found if _passes_filters(kv, request)]
    elif limit and request.sort_order == request.NONE:
        found = found[: limit + 1]  # etcd sorts only these, if it has a target but no order
    by_target = operator.attrgetter(_SORT_TARGETS[request.sort_target])
    found.sort(key=by_target, reverse=request.sort_order == request.DESCEND)
    response = rpc.RangeResponse(
        kvs=found[: limit or None], count=count, more=0 < limit < len(found)
    )
    for kv in response.kvs if request.keys_only else ():
        kv.ClearField("value")
    return response


def _passes_filters(kv: KeyValue, request: rpc.RangeRequest) -> bool:
    bounds = (
        (request.min_mod_revision, kv.mod_revision, request.max_mod_revision),
        (request.min_create_revision, kv.create_revision, request.max_create_revision),
    )
    return all(low <= revision <= (high or revision) for low, revision, high in bounds)


def holds(compare: rpc.Compare, keys: Keys) -> bool:
    name, found = COMPARE_TARGETS[compare.target], find(keys, compare)
    if name == "value" and not found:
        return False
    relation, operand = _RESULTS[compare.result], getattr(compare, name)
    return all(relation(getattr(kv, name), operand) for kv in found or [KeyValue()])


def operations(branch: Sequence[rpc.RequestOp]) -> Iterator[tuple[str, Any]]:
    """Yield the kind and request of each operation. An empty one has neither."""
    for one in branch:
        field = one.WhichOneof("request")
        yield (field.removeprefix("request_"), getattr(one, field)) if field else ("", None)


def parts(txn: rpc.TxnRequest, *, nested: bool = True) -> Iterator[tuple[str, Any]]:
    """Yield the compares, and the operations of both branches."""
    for compare in txn.compare:
        yield "compare", compare
    for kind, inner in operations([*txn.success, *txn.failure]):
        yield kind, inner
        if kind == "txn" and nested:
            yield from parts(inner)


def has_put(txn: rpc.TxnRequest) -> bool:
    return any(kind == "put" for kind, _ in parts(txn))


def is_read_only(txn: rpc.TxnRequest) -> bool:
    """As in etcd, a nested transaction counts as a write."""
    return all(kind in {"compare", "range"} for kind, _ in parts(txn, nested=False))


# Requests that are wrong in any state.


def defects(kind: str, request: Any, operations_max: int) -> set[ErrorKind]:
    found = {*_defects(kind, request, operations_max)}
    for branch in (request.success, request.failure) if kind == "txn" else ():
        try:
            _changes(branch)
        except Rejected as rejection:
            found.add(rejection.kind)
    return found


def _defects(kind: str, request: Any, operations_max: int) -> Iterator[ErrorKind]:
    if kind == "txn":
        longest = max(map(len, (request.compare, request.success, request.failure)))
        if longest > operations_max:
            yield errors.TooManyOpsError
        for inner_kind, inner in parts(request, nested=False):
            yield from _defects(inner_kind, inner, operations_max - longest)
    elif not kind:
        yield errors.KeyNotFoundError
    elif not request.key:
        yield errors.EmptyKeyError
    elif kind == "put" and request.ignore_value and request.value:
        yield errors.ValueProvidedError
    elif kind == "put" and request.ignore_lease and request.lease:
        yield errors.LeaseProvidedError


def _changes(branch: Sequence[rpc.RequestOp]) -> tuple[set[bytes], list[Any]]:
    """Return the keys that a branch may put, and its deletes. Rejects a key that it changes twice.

    etcd overlooks deletes without an end, and those of a later nested transaction.
    """
    steps = [*operations(branch)]
    deletes = [one for kind, one in steps if kind == "delete_range" and one.range_end != FROM_KEY]
    puts: set[bytes] = set()

    def add(keys: set[bytes]) -> None:
        is_deleted = any(is_within(key, delete) for key in keys for delete in deletes)
        require(not (keys & puts or is_deleted), errors.DuplicateKeyError)
        puts.update(keys)

    for inner in (one for kind, one in steps if kind == "txn"):
        then, otherwise = _changes(inner.success), _changes(inner.failure)
        add(then[0] | otherwise[0])
        deletes += then[1] + otherwise[1]
    for put in (one for kind, one in steps if kind == "put"):
        add({put.key})
    return puts, deletes


class Transaction:
    """Runs one request on the keys of `revision`, which stay as they are.

    Attributes:
        keys, events: the next revision, if there are any events.
    """

    def __init__(
        self, history: list[Keys], revision: int, compacted: int, leases: Collection[int]
    ) -> None:
        self._history, self._revision, self._compacted = history, revision, compacted
        self._leases = leases
        self._before = self.keys = history[revision]
        self.events: list[Event] = []

    def range(self, request: rpc.RangeRequest) -> rpc.RangeResponse:
        if request.revision <= 0:
            return read(self.keys, request)
        require(request.revision <= self._revision, errors.FutureRevisionError)
        require(request.revision >= self._compacted, errors.CompactedError)
        return read(self._history[request.revision], request)

    def put(self, request: rpc.PutRequest) -> rpc.PutResponse:
        old, revision = self.keys.get(request.key), self._revision + 1
        require(not request.lease or request.lease in self._leases, errors.LeaseNotFoundError)
        require(old or not (request.ignore_value or request.ignore_lease), errors.KeyNotFoundError)
        new = KeyValue(
            key=request.key,
            value=(old if request.ignore_value else request).value,
            lease=(old if request.ignore_lease else request).lease,
            create_revision=old.create_revision if old else revision,
            mod_revision=revision,
            version=old.version + 1 if old else 1,
        )
        self._add(Event(kv=new, prev_kv=old and self._before.get(new.key)))
        self.keys[new.key] = new
        return rpc.PutResponse(prev_kv=old if request.prev_kv else None)

    def delete_range(self, request: rpc.DeleteRangeRequest) -> rpc.DeleteRangeResponse:
        old = find(self.keys, request)
        self.delete([kv.key for kv in old])
        return rpc.DeleteRangeResponse(deleted=len(old), prev_kvs=old if request.prev_kv else ())

    def delete(self, keys: list[bytes]) -> None:
        for key in sorted(keys):
            tombstone = KeyValue(key=key, mod_revision=self._revision + 1)
            self._add(Event(type=Event.DELETE, kv=tombstone, prev_kv=self._before.get(key)))
            del self.keys[key]

    def _add(self, event: Event) -> None:
        if not self.events:
            self.keys = dict(self.keys)
        self.events.append(event)

    def txn(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        """etcd reports a put that fails before a range that fails, whichever comes first."""
        failures: list[Rejected] = []
        response = self._branch(request, failures)
        if failures:
            raise failures[0]
        return response

    def _branch(self, request: rpc.TxnRequest, failed_ranges: list[Rejected]) -> rpc.TxnResponse:
        # Even a nested compare sees none of the transaction's writes.
        succeeded = all(holds(compare, self._before) for compare in request.compare)
        response = rpc.TxnResponse(succeeded=succeeded)
        for kind, inner in operations(request.success if succeeded else request.failure):
            if kind == "txn":
                result = self._branch(inner, failed_ranges)
                result.header.SetInParent()
            else:
                result = self._operation(kind, inner, failed_ranges)
                result.header.revision = self._revision + bool(self.events)
            response.responses.add(**{f"response_{kind}": result})
        return response

    def _operation(self, kind: str, request: Any, failed_ranges: list[Rejected]) -> Any:
        if kind == "put" and (request.ignore_value or request.ignore_lease):
            require(request.key in self.keys, errors.KeyNotFoundError)  # before the lease, here
        if kind != "range":
            return getattr(self, kind)(request)
        try:
            return self.range(request)
        except Rejected as rejection:
            failed_ranges.append(rejection)
            return rpc.RangeResponse()
