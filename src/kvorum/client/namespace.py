"""The key arithmetic of a namespace, for `Etcd(namespace=...)` and the proxy's `--namespace`.

Source: etcd client/v3/namespace (which fields are keys).
"""

from typing import Any

from kvorum.proto.ranges import EVERYTHING_AFTER, prefix_end


class KeyPrefix:
    """Maps keys into a prefix. An empty key is left empty, so that the member rejects it.

    So the key that equals the prefix lies outside the namespace.
    """

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix

    def key(self, key: bytes) -> bytes:
        return key and self.prefix + key

    def range(self, key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
        """Return a range inside the namespace. An open-ended one ends with the namespace."""
        if not (key and range_end):
            return self.key(key), range_end
        is_open = range_end == EVERYTHING_AFTER
        return self.prefix + key, prefix_end(self.prefix) if is_open else self.prefix + range_end

    def add_to_key(self, message: Any) -> None:
        """Prefix the `key` of any message."""
        message.key = self.key(message.key)

    def add_to_range(self, message: Any) -> None:
        """Prefix the `key` and `range_end` of any message."""
        message.key, message.range_end = self.range(message.key, message.range_end)

    def add_to_txn(self, txn: Any) -> None:
        """Prefix the comparisons and operations of a `TxnRequest`, also nested ones."""
        for compare in txn.compare:
            self.add_to_range(compare)
        for operation in (*txn.success, *txn.failure):
            kind = operation.WhichOneof("request")
            if kind == "request_txn":
                self.add_to_txn(operation.request_txn)
            elif kind == "request_put":
                self.add_to_key(operation.request_put)
            elif kind is not None:
                self.add_to_range(getattr(operation, kind))
