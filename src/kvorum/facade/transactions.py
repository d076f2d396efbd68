"""The comparisons, operations and result of `Etcd.transaction`."""

from collections.abc import Callable
from typing import Any, Protocol

from kvorum.client import txn
from kvorum.facade.values import Codec, Data, Entries, TransactionResult
from kvorum.proto.ranges import prefix_range
from kvorum.proto.rpc_pb2 import Compare, RequestOp, TxnRequest, TxnResponse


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


class Field[V]:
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

    __bool__ = txn._refuse_truth


class Transactions:
    """Builds the arguments of `transaction`. Available as `etcd.transactions`.

    With `prefix=True`, a comparison must hold for every key with that prefix. If there is none, it
    is that of a missing key.
    """

    def __init__(self, codec: Codec[Any]) -> None:
        self._encode = codec.encode

    def value(self, key: Data, *, prefix: bool = False) -> Field[Data]:
        """Select the value. Every comparison with it is false if the key is missing."""
        start, end = self._range(key, prefix)
        return Field(lambda how, value: txn.compare_value(start, how, self._encode(value), end))

    def version(self, key: Data, *, prefix: bool = False) -> Field[int]:
        """Select the version, which is 0 if the key is missing."""
        start, end = self._range(key, prefix)
        return Field(lambda how, number: txn.compare_version(start, how, number, end))

    def create(self, key: Data, *, prefix: bool = False) -> Field[int]:
        """Select the create revision, which is 0 if the key is missing."""
        start, end = self._range(key, prefix)
        return Field(lambda how, number: txn.compare_create(start, how, number, end))

    def mod(self, key: Data, *, prefix: bool = False) -> Field[int]:
        """Select the mod revision, which is 0 if the key is missing."""
        start, end = self._range(key, prefix)
        return Field(lambda how, number: txn.compare_mod(start, how, number, end))

    def lease(self, key: Data, *, prefix: bool = False) -> Field[HasId | int | None]:
        """Select the lease, to compare with a lease or its ID. It is 0 if there is none."""
        start, end = self._range(key, prefix)
        return Field(lambda how, lease: txn.compare_lease(start, how, lease_id(lease), end))

    def get(self, key: Data) -> RequestOp:
        """Read a key into the result's `entries`."""
        return txn.op_get(self._encode(key))

    def get_prefix(self, prefix: Data) -> RequestOp:
        """Read the keys with a prefix into the result's `ranges`."""
        return txn.op_get(*prefix_range(self._encode(prefix)))

    def put(self, key: Data, value: Data, *, lease: HasId | int | None = None) -> RequestOp:
        return txn.op_put(self._encode(key), self._encode(value), lease=lease_id(lease))

    def delete(self, key: Data) -> RequestOp:
        return txn.op_delete(self._encode(key))

    def delete_prefix(self, prefix: Data) -> RequestOp:
        return txn.op_delete(*prefix_range(self._encode(prefix)))

    def _range(self, key: Data, is_prefix: bool) -> tuple[bytes, bytes]:
        return prefix_range(self._encode(key)) if is_prefix else (self._encode(key), b"")


def check_reads(request: TxnRequest, *, is_nested: bool = False) -> None:
    """Raise ValueError if a low-level operation reads what a `TransactionResult` cannot hold."""
    for operation in (*request.success, *request.failure):
        if operation.HasField("request_txn"):
            check_reads(operation.request_txn, is_nested=True)
        elif operation.request_put.prev_kv or operation.request_delete_range.prev_kv:
            raise ValueError("the result cannot hold prev_kv: add a get before the write")
        elif operation.request_range.count_only:
            raise ValueError("the result cannot hold a count: use get_prefix")
        elif is_nested and operation.HasField("request_range"):
            raise ValueError("the result cannot hold the reads of a nested transaction")


def read_result[T: str | bytes](
    codec: Codec[T], request: TxnRequest, response: TxnResponse
) -> TransactionResult[T]:
    result: TransactionResult[T] = TransactionResult(
        response.succeeded, response.header.revision, []
    )
    operations = request.success if response.succeeded else request.failure
    for operation, answer in zip(operations, response.responses, strict=True):
        asked, read = operation.request_range, answer.response_range
        if asked.range_end:
            revision = asked.revision if asked.revision > 0 else read.header.revision
            result.ranges.append(Entries(map(codec.entry, read.kvs), revision))
        elif operation.HasField("request_range"):
            result.entries.append(codec.entry(read.kvs[0]) if read.kvs else None)
    return result
