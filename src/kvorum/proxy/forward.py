"""Forwards unary and server-streaming RPCs to the members.

Messages are forwarded as bytes, unless a `Namespace` must add its key prefix (`to_member`) or strip
it (`to_client`). The client's token is forwarded too, so the member does the authorization.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple

from kvorum.client.calls import methods as known
from kvorum.client.calls.methods import Method
from kvorum.client.calls.transport import Transport
from kvorum.client.errors import ConnectDeadlineError
from kvorum.errors import Code, StatusError
from kvorum.logs.logger import Logger
from kvorum.proto import election_pb2 as election
from kvorum.proto import lock_pb2 as lock
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proxy.connections import Caller
from kvorum.proxy.namespace import Namespace
from kvorum.rpc.grpc.calls import Call, CallHandler
from kvorum.rpc.grpc.frames import frame
from kvorum.rpc.services.streamed import ServerStreamingCall

SEARCH_S_MAX: Final = 5.0
"""How long to try members before returning UNAVAILABLE."""
UNSENT_BYTES_MAX: Final = 256 * 1024
"""The send buffer of a streamed response. Above it, the proxy stops reading upstream."""

_ELECTION: Final = "/v3electionpb.Election"
_MORE: Final = {
    "/etcdserverpb.Maintenance/Hash": rpc.HashRequest,
    "/v3lockpb.Lock/Lock": lock.LockRequest,
    "/v3lockpb.Lock/Unlock": lock.UnlockRequest,
    f"{_ELECTION}/Campaign": election.CampaignRequest,
    f"{_ELECTION}/Leader": election.LeaderRequest,
    f"{_ELECTION}/Proclaim": election.ProclaimRequest,
    f"{_ELECTION}/Resign": election.ResignRequest,
}
"""RPCs that the client library does not have."""
STREAMS: Final[Mapping[str, Any]] = {
    "/etcdserverpb.Maintenance/Snapshot": rpc.SnapshotRequest,
    "/etcdserverpb.KV/RangeStream": rpc.RangeRequest,
    f"{_ELECTION}/Observe": election.LeaderRequest,
}
"""The server-streaming RPCs: request class by path."""
_BIDI: Final = (known.WATCH.path, known.LEASE_KEEP_ALIVE.path)


class Encoded:
    """Wraps encoded bytes in the message interface that the client library expects."""

    __slots__ = ("data",)

    def __init__(self, data: bytes) -> None:
        self.data = data

    def SerializeToString(self) -> bytes:
        return self.data

    def ByteSize(self) -> int:
        return len(self.data)

    FromString: type[Encoded]


Encoded.FromString = Encoded


class ForwardedMethod(NamedTuple):
    """A forwarded unary method."""

    request: Any
    """The request class."""
    method: Method[Any, Any]
    """The method with `Encoded` messages."""


def _unary() -> dict[str, ForwardedMethod]:
    by_path: dict[str, ForwardedMethod] = {}
    for one in vars(known).values():
        if not isinstance(one, Method) or one.path in STREAMS or one.path in _BIDI:
            continue
        # A path that is listed twice is retried only if both entries are reads.
        is_read = one.is_read and (one.path not in by_path or by_path[one.path].method.is_read)
        by_path[one.path] = ForwardedMethod(one.request, encoded(one.path, is_read=is_read))
    for path, request in _MORE.items():
        by_path[path] = ForwardedMethod(request, encoded(path))
    return by_path


def encoded(path: str, *, is_read: bool = False) -> Method[Any, Any]:
    """Return the method at `path` with `Encoded` messages."""
    kind: Any = Encoded
    return Method(path, kind, kind, is_read=is_read)


UNARY: Final = _unary()
"""All forwarded unary methods, by path."""

UnaryHandler = Callable[[Caller, Any, bytes], Awaitable[bytes]]
"""A unary handler. It takes the caller, the parsed request and the encoded request."""


def forward_unary(path: str, namespace: Namespace | None) -> UnaryHandler:
    """Return a handler that forwards the unary method at `path`."""
    method = UNARY[path].method

    async def call(caller: Caller, request: Any, raw: bytes) -> bytes:
        return await send(caller.transport, method, raw)

    if namespace is None or not (namespace.to_member.get(path) or namespace.to_client.get(path)):
        return call
    to_member = namespace.to_member.get(path)
    kind, to_client = namespace.to_client.get(path, (None, None))

    async def call_inside(caller: Caller, request: Any, raw: bytes) -> bytes:
        if to_member is not None:
            to_member(request)
            raw = request.SerializeToString()
        result = await send(caller.transport, method, raw)
        return result if to_client is None else _changed(kind, to_client, result)

    return call_inside


async def send(transport: Transport, method: Method[Any, Any], raw: bytes) -> bytes:
    """Forward a call. It has no timeout: the client's deadline cancels it.

    Raises:
        WireError: The member's error, or UNAVAILABLE if no member is reachable.
    """
    try:
        result = await transport.unary(
            method, Encoded(raw), timeout_s=None, search_s=SEARCH_S_MAX, report=False
        )
    except ConnectDeadlineError as error:
        raise no_member(error) from None
    data: bytes = result.data
    return data


def no_member(error: ConnectDeadlineError) -> StatusError:
    """Return UNAVAILABLE for an unreachable cluster, so that the client tries another proxy."""
    return StatusError(Code.UNAVAILABLE, error.connection_error.message)


def _changed(kind: Any, change: Callable[[Any], None], raw: bytes) -> bytes:
    """Parse `raw` as the message class `kind`, let `change` edit it, and encode it again."""
    message = kind.FromString(raw)
    change(message)
    data: bytes = message.SerializeToString()
    return data


def forward_stream(
    path: str, namespace: Namespace | None, log: Logger
) -> Callable[[Caller, Call], CallHandler]:
    """Return a handler factory that forwards the server-streaming method at `path`."""
    method = encoded(path)
    to_member = None if namespace is None else namespace.to_member.get(path)
    kind, to_client = (None, None)
    if namespace is not None:
        kind, to_client = namespace.to_client.get(path, (None, None))

    def handler(caller: Caller, call: Call) -> CallHandler:
        async def handle(request: Any, to: ServerStreamingCall) -> None:
            if to_member is not None:
                to_member(request)
            raw = Encoded(request.SerializeToString())
            try:
                stream, chunk = await caller.transport.server_stream(method, raw, timeout_s=None)
            except ConnectDeadlineError as error:
                raise no_member(error) from None
            try:
                while chunk is not None:
                    data = chunk.data
                    if to_client is not None:
                        data = _changed(kind, to_client, data)
                    await to.send(frame(data), UNSENT_BYTES_MAX)
                    chunk = await stream.next()
            finally:
                stream.cancel()

        return ServerStreamingCall(call, handle, log)

    return handler
