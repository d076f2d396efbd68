"""Evaluates the compares of a transaction.

Only the compared field is read, from the index unless it is the value. The first key that fails
ends the scan.

Source: docs/facts/client.md, "Transactions"; responses of stock 3.5.1 and 3.4.23.
"""

import operator
from collections.abc import Callable, Iterable
from itertools import repeat
from typing import Any, Final

from kvorum.mvcc.keyvalue import value_of
from kvorum.mvcc.record import create_of, is_alive, version_of
from kvorum.mvcc.requests import range_bound
from kvorum.mvcc.revision import PUT_ROW_BYTES, main_of
from kvorum.mvcc.store import Store
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import Compare

EQUAL, GREATER, LESS, NOT_EQUAL = range(4)
BY_VERSION, BY_CREATE, BY_MOD, BY_VALUE, BY_LEASE = range(5)

CompareResults = dict[bytes, bool]
"""One transaction's cache of range compare results, by encoded compare."""


def all_hold(store: Store, compares: Iterable[Compare], held: CompareResults) -> bool:
    """Return whether all compares hold at the current revision. `held` caches those of ranges."""
    for compare in compares:
        if compare.range_end:
            name = compare.SerializeToString()
            if name not in held:
                held[name] = holds(store, compare)
            if not held[name]:
                return False
        elif not holds(store, compare):
            return False
    return True


def holds(store: Store, compare: Compare) -> bool:
    """Return whether a compare holds at the current revision."""
    key, end = compare.key, range_bound(compare.range_end)
    target, expected = compare.target, _expected(compare)
    index, operator_holds = store.index, _OPERATORS.get(compare.result, _always)
    if end is None:  # a single key; the module `record` describes its index entry
        record = index.record(key)
        if record is not None and is_alive(record):
            if target == BY_LEASE:
                return operator_holds(store.leases.get(key, 0), expected)
            return operator_holds(_reader(store, target)(record), expected)
    elif index.count(key, end):
        if target == BY_LEASE:
            keys = index.live_range(key, end)
            return all(
                map(operator_holds, map(store.leases.get, keys, repeat(0)), repeat(expected))
            )
        records = index.live_records(key, end)
        return all(map(operator_holds, map(_reader(store, target), records), repeat(expected)))
    return holds_for_none(compare)


def predicate(compare: Compare) -> Callable[[KeyValue], bool]:
    """Return a function that evaluates `compare` on one key."""
    field, expected = _FIELDS.get(compare.target), _expected(compare)
    operator_holds = _OPERATORS.get(compare.result, _always)
    return lambda kv: operator_holds(0 if field is None else getattr(kv, field), expected)


def holds_for_none(compare: Compare) -> bool:
    """Evaluate a compare for a missing key: its numbers are 0, and a value compare fails."""
    operator_holds = _OPERATORS.get(compare.result, _always)
    return compare.target != BY_VALUE and operator_holds(0, _expected(compare))


def _expected(compare: Compare) -> int | bytes:
    """Return a compare's operand; 0 or b"" if it is set for another target."""
    target = compare.target
    if target == BY_MOD:
        return compare.mod_revision
    if target == BY_VERSION:
        return compare.version
    if target == BY_CREATE:
        return compare.create_revision
    if target == BY_VALUE:
        return compare.value
    if target == BY_LEASE:
        return compare.lease
    return 0


def _reader(store: Store, target: int) -> Callable[[bytes], Any]:
    """Return a function that extracts the target field from a live key's record."""
    if target == BY_MOD:
        return main_of
    if target == BY_VERSION:
        return version_of
    if target == BY_CREATE:
        return create_of
    if target == BY_VALUE:
        return lambda record: value_of(store.value(record[:PUT_ROW_BYTES]))
    return _zero


def _zero(_record: bytes) -> int:
    """Return the value of an unknown compare target."""
    return 0


_FIELDS: Final = {
    BY_VERSION: "version",
    BY_CREATE: "create_revision",
    BY_MOD: "mod_revision",
    BY_VALUE: "value",
    BY_LEASE: "lease",
}


def _always(_actual: Any, _expected: Any) -> bool:
    """Evaluate an unknown compare result, which always holds."""
    return True


_OPERATORS: Final[dict[int, Callable[[Any, Any], bool]]] = {
    EQUAL: operator.eq,
    GREATER: operator.gt,
    LESS: operator.lt,
    NOT_EQUAL: operator.ne,
}
