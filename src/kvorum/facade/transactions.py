"""Comparisons and operations for `Etcd.transaction`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, Protocol, TypeVar

from kvorum.client import txn
from kvorum.facade.values import Codec, Data
from kvorum.proto.ranges import prefix_range
from kvorum.proto.rpc_pb2 import Compare, RequestOp

V = TypeVar("V")


class HasId(Protocol):
    """A `Lease` or an `AsyncLease`."""

    @property
    def id(self) -> int: ...


def lease_id(lease: HasId | int | None) -> int:
    if lease is None or isinstance(lease, int):
        return lease or 0
    if not hasattr(lease, "id"):
        raise TypeError(f"lease must be a lease or its ID, not {type(lease).__name__}")
    return lease.id


class Field(Generic[V]):
    """A field of a key, to compare with `==`, `!=`, `<` or `>`."""

    def __init__(self, compare: Callable[[txn.Relation, V], Compare]) -> None:
        self._compare = compare

    def __eq__(self, other: V) -> Compare:  # type: ignore[override]
        return self._compare("=", other)

    def __ne__(self, other: V) -> Compare:  # type: ignore[override]
        return self._compare("!=", other)

    def __lt__(self, other: V) -> Compare:
        return self._compare("<", other)

    def __gt__(self, other: V) -> Compare:
        return self._compare(">", other)


class Transactions:
    """Builds the arguments of `transaction`. Available as `etcd.transactions`."""

    def __init__(self, codec: Codec[Any]) -> None:
        self._encode = codec.encode

    def value(self, key: Data) -> Field[Data]:
        """Select the value. Every comparison with it is false if the key is missing."""
        encode = self._encode
        return Field(lambda how, value: txn.compare_value(encode(key), how, encode(value)))

    def version(self, key: Data) -> Field[int]:
        """Select the version, which is 0 if the key is missing."""
        return Field(lambda how, number: txn.compare_version(self._encode(key), how, number))

    def create(self, key: Data) -> Field[int]:
        """Select the create revision, which is 0 if the key is missing."""
        return Field(lambda how, number: txn.compare_create(self._encode(key), how, number))

    def mod(self, key: Data) -> Field[int]:
        """Select the mod revision, which is 0 if the key is missing."""
        return Field(lambda how, number: txn.compare_mod(self._encode(key), how, number))

    def get(self, key: Data) -> RequestOp:
        return txn.op_get(self._encode(key))

    def put(self, key: Data, value: Data, *, lease: HasId | int | None = None) -> RequestOp:
        return txn.op_put(self._encode(key), self._encode(value), lease=lease_id(lease))

    def delete(self, key: Data) -> RequestOp:
        return txn.op_delete(self._encode(key))

    def delete_prefix(self, prefix: Data) -> RequestOp:
        return txn.op_delete(*prefix_range(self._encode(prefix)))
