"""The in-process client interface of locks and elections, and helpers on top of it."""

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
from kvorum.server.interfaces.clients import ReadResponse, Response, WatchServer
from kvorum.server.scheduling.long_reads import await_response


class ConcurrencyClient(WatchServer, Protocol):
    """The in-process client; see `KvServer` and `LeaseServer`."""

    def range(self, request: RangeRequest, /) -> ReadResponse: ...
    def delete_range(self, request: DeleteRangeRequest, raw: bytes, /) -> Response: ...
    def txn(self, request: TxnRequest, raw: bytes, /) -> Response | ReadResponse: ...
    def lease_grant(self, request: LeaseGrantRequest, /) -> Response: ...
    def lease_revoke(self, request: LeaseRevokeRequest, raw: bytes, /) -> Response: ...

    def check_range(self, key: bytes, range_end: bytes) -> None:
        """Raise a WireError unless the caller may read these keys now."""
        ...

    def header(self) -> bytes:
        """Return the encoded field 1 (ResponseHeader) of a response at the current revision."""
        ...

    async def wait_linearizable(self) -> None:
        """Wait until everything committed before the call is applied here."""
        ...


async def settled(response: Response | ReadResponse) -> bytes:
    """Return a response's bytes, awaiting it if necessary."""
    result = await await_response(response)
    if isinstance(result, bytes):
        return result
    with result:
        return bytes(result)


def send_txn(server: ConcurrencyClient, request: TxnRequest) -> Response:
    """Propose a writing transaction."""
    return cast("Response", server.txn(request, request.SerializeToString()))


def local_range(server: ConcurrencyClient, **fields: Any) -> ReadResponse:
    """Start a serializable range read."""
    return server.range(RangeRequest(serializable=True, **fields))


async def first_created(server: ConcurrencyClient, prefix: bytes) -> RangeResponse:
    """Read the key with the lowest create revision under `prefix`. Linearizable."""
    request = RangeRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        limit=1,
        sort_target=RangeRequest.CREATE,
        sort_order=RangeRequest.ASCEND,
    )
    return RangeResponse.FromString(await settled(server.range(request)))


async def key_of(server: ConcurrencyClient, key: bytes) -> KeyValue | None:
    """Read one key. Serializable."""
    kvs = RangeResponse.FromString(await settled(local_range(server, key=key))).kvs
    return kvs[0] if kvs else None


def prefix_of(name: bytes) -> bytes:
    """Return the key prefix of the lock or election `name`."""
    return name + b"/"


def prefix_end(prefix: bytes) -> bytes:
    """Return the `range_end` of a prefix that ends with `/`."""
    assert prefix.endswith(b"/"), prefix
    return prefix[:-1] + b"0"


def header_field(header: ResponseHeader) -> bytes:
    """Encode a header as field 1 of a response."""
    return delimited(b"\x0a", header.SerializeToString())
