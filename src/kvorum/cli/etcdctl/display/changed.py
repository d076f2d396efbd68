"""A type for annotations only. It is apart because it needs `typing`, which is slow to import."""

from typing import Protocol

from kvorum.proto.rpc_pb2 import ResponseHeader


class Changed(Protocol):
    """A response that has only a header."""

    @property
    def header(self) -> ResponseHeader: ...
