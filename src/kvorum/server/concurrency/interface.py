"""What locks and elections need of the member, and a few of its reads in short."""

from __future__ import annotations

from typing import Any, Protocol, cast

from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    RangeRequest,
    RangeResponse,
    ResponseHeader,
    TxnRequest,
)
from kvorum.proto.wire import delimited
from kvorum.server.interfaces.clients import ReadResponse, Response, WatchPort
from kvorum.server.interfaces.read_scheduler import answered


class ConcurrencyPort(WatchPort, Protocol):
    """The in-process client that this package stands on; see `KeyValuePort` and `LeasePort`."""

    def range(self, request: RangeRequest, /) -> ReadResponse: ...
    def delete_range(self, request: DeleteRangeRequest, raw: bytes, /) -> Response: ...
    def txn(self, request: TxnRequest, raw: bytes, /) -> Response | ReadResponse: ...
    def lease_grant(self, request: LeaseGrantRequest, /) -> Response: ...
    def lease_revoke(self, request: LeaseRevokeRequest, raw: bytes, /) -> Response: ...

    def header(self) -> bytes:
        """Field 1 (ResponseHeader) of a response at the current revision, encoded."""
        ...

    async def wait_linearizable(self) -> None:
        """Return when this member has applied everything that was committed before the call."""
        ...


async def settled(response: Response | ReadResponse) -> bytes:
    """The bytes of a response, whether they are there or still to come."""
    return bytes(await answered(response, settled))


def send_txn(server: ConcurrencyPort, request: TxnRequest) -> Response:
    """Propose a transaction that writes."""
    return cast("Response", server.txn(request, request.SerializeToString()))


def local_range(server: ConcurrencyPort, **fields: Any) -> ReadResponse:
    """Begin to read the keys as this member has them."""
    return server.range(RangeRequest(serializable=True, **fields))


async def first_created(server: ConcurrencyPort, prefix: bytes) -> RangeResponse:
    """The key below `prefix` that was created first, if there is one. Linearizable."""
    request = RangeRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        limit=1,
        sort_target=RangeRequest.CREATE,
        sort_order=RangeRequest.ASCEND,
    )
    return RangeResponse.FromString(await settled(server.range(request)))


async def key_of(server: ConcurrencyPort, key: bytes) -> KeyValue | None:
    """A key as this member has it now."""
    found = RangeResponse.FromString(await settled(local_range(server, key=key))).kvs
    return found[0] if found else None


def prefix_of(name: bytes) -> bytes:
    """Below it are the keys of all who want the lock, or stand in the election, `name`."""
    return name + b"/"


def prefix_end(prefix: bytes) -> bytes:
    """`range_end` for all keys below a prefix, which ends with `/`."""
    assert prefix.endswith(b"/"), prefix
    return prefix[:-1] + b"0"


def header_field(header: ResponseHeader) -> bytes:
    """Field 1 of a response, encoded."""
    return delimited(b"\x0a", header.SerializeToString())
