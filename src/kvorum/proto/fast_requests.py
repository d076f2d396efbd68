"""The lightweight request objects that `fast_path` returns in place of protobuf messages.

Each reports its message's class as `__class__`, so that code that dispatches on the class
(permissions, metrics, the learner check) cannot miss it.
"""

from typing import Any, ClassVar

from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest, TxnRequest


class FastPut:
    """A put of only a key and a value."""

    __slots__ = ("key", "value")
    lease: ClassVar[int] = 0
    prev_kv: ClassVar[bool] = False
    ignore_value: ClassVar[bool] = False
    ignore_lease: ClassVar[bool] = False

    def __init__(self, key: bytes, value: bytes) -> None:
        self.key = key
        self.value = value

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return PutRequest


class FastGet:
    """A read of one key at the current revision."""

    __slots__ = ("key", "serializable")
    range_end: ClassVar[bytes] = b""

    def __init__(self, key: bytes, serializable: bool) -> None:
        self.key = key
        self.serializable = serializable

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return RangeRequest

    def ListFields(self) -> Any:
        """Return the message's fields, for log lines."""
        return RangeRequest(key=self.key, serializable=self.serializable).ListFields()


class FastTxn:
    """kube-apiserver's write: compare a key's mod revision, then put it, or else optionally get it.

    Attributes:
        revision: the expected mod revision; 0 if the key must not exist.
        gets: the failure branch gets the key.
    """

    __slots__ = ("_raw", "gets", "key", "lease", "revision", "value")

    def __init__(
        self, raw: bytes, key: bytes, revision: int, value: bytes, lease: int, gets: bool
    ) -> None:
        self._raw = raw
        self.key = key
        self.revision = revision
        self.value = value
        self.lease = lease
        self.gets = gets

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return TxnRequest

    def message(self) -> TxnRequest:
        """Parse the full message, for code that walks a transaction."""
        return TxnRequest.FromString(self._raw)
