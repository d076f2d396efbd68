"""What `plain` reads: small objects that stand in for messages.

Each one tells the class of its message as its own. So whatever decides by that class (permissions,
metrics, what a learner answers) cannot overlook it.
"""

from __future__ import annotations

from typing import Any, ClassVar

from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest, TxnRequest


class PlainPut:
    """A put of a key and a value, and nothing else."""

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


class PlainGet:
    """A get of one key as it is."""

    __slots__ = ("key", "serializable")
    range_end: ClassVar[bytes] = b""

    def __init__(self, key: bytes, serializable: bool) -> None:
        self.key = key
        self.serializable = serializable

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return RangeRequest

    def ListFields(self) -> Any:
        """As a message has it, for lines of the log."""
        return RangeRequest(key=self.key, serializable=self.serializable).ListFields()


class PlainTxn:
    """The write of kube-apiserver: if a key has a mod revision, put it; else perhaps get it.

    Attributes:
        revision: the mod revision that is expected; 0: the key is not there.
        gets: the other case gets the key.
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
        """The same as the library reads it, for those who walk through a transaction."""
        return TxnRequest.FromString(self._raw)
