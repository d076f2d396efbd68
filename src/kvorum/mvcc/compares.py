"""The compares of a transaction: whether every key of a range is as the client says.

Nothing but the compare's own field is looked at: it is in the index, unless it is the value. The
first key that is not as it should be ends the walk.

Source: docs/facts/client.md, "Transactions"; what stock 3.5.1 and 3.4.23 answer.
"""

from __future__ import annotations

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

Held = dict[bytes, bool]
"""Whether compares of ranges hold, by their bytes: those looked at for one transaction."""


def all_hold(store: Store, compares: Iterable[Compare], held: Held) -> bool:
    """Whether all compares hold at the newest revision. Equal ones are looked at once."""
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
    """Whether one compare holds at the newest revision."""
    key, end = compare.key, range_bound(compare.range_end)
    target, wanted = compare.target, _wanted(compare)
    index, is_so = store.index, _OPERATORS.get(compare.result, _always)
    if end is None:
        record = index.record(key)
        if record is not None and is_alive(record):
            if target == BY_LEASE:
                return is_so(store.leases.get(key, 0), wanted)
            return is_so(_reader(store, target)(record), wanted)
    elif index.count(key, end):
        if target == BY_LEASE:
            keys = index.live_range(key, end)
            return all(map(is_so, map(store.leases.get, keys, repeat(0)), repeat(wanted)))
        records = index.live_records(key, end)
        return all(map(is_so, map(_reader(store, target), records), repeat(wanted)))
    return holds_for_none(compare)


def predicate(compare: Compare) -> Callable[[KeyValue], bool]:
    """Return the function that tells whether `compare` holds for one key."""
    field, wanted = _FIELDS.get(compare.target), _wanted(compare)
    is_so = _OPERATORS.get(compare.result, _always)
    return lambda kv: is_so(0 if field is None else getattr(kv, field), wanted)


def holds_for_none(compare: Compare) -> bool:
    """Whether a compare holds where there is no key: all numbers are 0, and there is no value."""
    is_so = _OPERATORS.get(compare.result, _always)
    return compare.target != BY_VALUE and is_so(0, _wanted(compare))


def _wanted(compare: Compare) -> int | bytes:
    """What a compare names: 0 or b"" when that is for another target."""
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
    """What gives a compare's field of the record of a key that is alive."""
    if target == BY_MOD:
        return main_of
    if target == BY_VERSION:
        return version_of
    if target == BY_CREATE:
        return create_of
    if target == BY_VALUE:
        return lambda record: value_of(store.value(record[:PUT_ROW_BYTES]))
    return _nothing


def _nothing(_: bytes) -> int:
    """A target outside of its enum is equal to anything."""
    return 0


_FIELDS: Final = {
    BY_VERSION: "version",
    BY_CREATE: "create_revision",
    BY_MOD: "mod_revision",
    BY_VALUE: "value",
    BY_LEASE: "lease",
}


def _always(_actual: Any, _wanted: Any) -> bool:
    """A result outside of its enum holds."""
    return True


_OPERATORS: Final[dict[int, Callable[[Any, Any], bool]]] = {
    EQUAL: operator.eq,
    GREATER: operator.gt,
    LESS: operator.lt,
    NOT_EQUAL: operator.ne,
}
