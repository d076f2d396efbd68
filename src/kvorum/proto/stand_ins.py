"""What `plain` reads: small objects that stand in for messages.

Each one tells the class of its message as its own. So whatever decides by that class (permissions,
metrics, what a learner answers) cannot overlook it. mypyc cannot compile such classes.
"""

from __future__ import annotations

from typing import Any

from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest, TxnRequest


class PlainPut:
    """A put of a key and a value, and nothing else."""

    __slots__ = ("key", "value")
    __class__ = PutRequest  # type: ignore[assignment]
    lease = 0
    prev_kv = ignore_value = ignore_lease = False

    def __init__(self, key: bytes, value: bytes) -> None:
        self.key = key
        self.value = value


class PlainGet:
    """A get of one key as it is."""

    __slots__ = ("key", "serializable")
    __class__ = RangeRequest  # type: ignore[assignment]
    range_end = b""

    def __init__(self, key: bytes, serializable: bool) -> None:
        self.key = key
        self.serializable = serializable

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
    __class__ = TxnRequest  # type: ignore[assignment]

    def __init__(
        self, raw: bytes, key: bytes, revision: int, value: bytes, lease: int, gets: bool
    ) -> None:
        self._raw = raw
        self.key = key
        self.revision = revision
        self.value = value
        self.lease = lease
        self.gets = gets

    def message(self) -> TxnRequest:
        """The same as the library reads it, for those who walk through a transaction."""
        return TxnRequest.FromString(self._raw)
