"""Calls that are passed on: what a client sends goes to a member, and its answer back.

Messages stay bytes but for a namespace, which is inside them. The client's token goes with its
calls, so the member decides what it may do.
"""

from __future__ import annotations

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
from kvorum.rpc.services.streamed import StreamedAnswer

SEARCH_S_MAX: Final = 5.0
"""So long members are tried one after the other. Then the client hears that there is none."""
UNSENT_BYTES_MAX: Final = 256 * 1024
"""Of an answer in pieces: while the client does not read, the member is not read from."""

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
"""Calls that the client library does not make."""
STREAMS: Final[Mapping[str, Any]] = {
    "/etcdserverpb.Maintenance/Snapshot": rpc.SnapshotRequest,
    "/etcdserverpb.KV/RangeStream": rpc.RangeRequest,
    f"{_ELECTION}/Observe": election.LeaderRequest,
}
"""Calls with one request and many answers: class of the request, by path."""
_BIDI: Final = (known.WATCH.path, known.LEASE_KEEP_ALIVE.path)


class Encoded:
    """A message that is bytes already, for the client library."""

    __slots__ = ("data",)

    def __init__(self, data: bytes) -> None:
        self.data = data

    def SerializeToString(self) -> bytes:
        return self.data

    def ByteSize(self) -> int:
        return len(self.data)

    FromString: type[Encoded]


Encoded.FromString = Encoded


class Passed(NamedTuple):
    """A unary method."""

    request: Any
    """Class of its requests."""
    method: Method[Any, Any]
    """The same for `Encoded` messages."""


def _unary() -> dict[str, Passed]:
    found: dict[str, Passed] = {}
    for one in vars(known).values():
        if not isinstance(one, Method) or one.path in STREAMS or one.path in _BIDI:
            continue
        # Of a path that is there twice, reads may be repeated and the rest may not.
        is_read = one.is_read and (one.path not in found or found[one.path].method.is_read)
        found[one.path] = Passed(one.request, encoded(one.path, is_read=is_read))
    for path, request in _MORE.items():
        found[path] = Passed(request, encoded(path))
    return found


def encoded(path: str, *, is_read: bool = False) -> Method[Any, Any]:
    """The method at `path`, for `Encoded` messages."""
    kind: Any = Encoded
    return Method(path, kind, kind, is_read=is_read)


UNARY: Final = _unary()
"""Every unary method that is passed on, by path."""

Pass = Callable[[Caller, Any, bytes], Awaitable[bytes]]
"""Given who asks, the request, and the request as bytes."""


def passing(path: str, namespace: Namespace | None) -> Pass:
    """What passes calls of the unary method at `path` on."""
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
        answer = await send(caller.transport, method, raw)
        return answer if to_client is None else _changed(kind, to_client, answer)

    return call_inside


async def send(transport: Transport, method: Method[Any, Any], raw: bytes) -> bytes:
    """Make a call. The client's own deadline ends it from outside.

    Raises:
        WireError: what the member answers, or that there is none.
    """
    try:
        answer = await transport.unary(
            method, Encoded(raw), timeout_s=None, search_s=SEARCH_S_MAX, is_told=False
        )
    except ConnectDeadlineError as error:
        raise no_member(error) from None
    data: bytes = answer.data
    return data


def no_member(error: ConnectDeadlineError) -> StatusError:
    """What a client is told when no member can be connected to: others may be able to."""
    return StatusError(Code.UNAVAILABLE, error.connection_error.message)


def _changed(kind: Any, change: Callable[[Any], None], raw: bytes) -> bytes:
    message = kind.FromString(raw)
    change(message)
    data: bytes = message.SerializeToString()
    return data


def stream_passing(
    path: str, namespace: Namespace | None, log: Logger
) -> Callable[[Caller, Call], CallHandler]:
    """What passes calls of the method at `path` on, which has many answers to one request."""
    method = encoded(path)
    to_member = None if namespace is None else namespace.to_member.get(path)
    kind, to_client = (None, None)
    if namespace is not None:
        kind, to_client = namespace.to_client.get(path, (None, None))

    def handler(caller: Caller, call: Call) -> CallHandler:
        async def answer(request: Any, to: StreamedAnswer) -> None:
            if to_member is not None:
                to_member(request)
            raw = Encoded(request.SerializeToString())
            try:
                stream, piece = await caller.transport.ask(method, raw, timeout_s=None)
            except ConnectDeadlineError as error:
                raise no_member(error) from None
            try:
                while piece is not None:
                    data = piece.data
                    if to_client is not None:
                        data = _changed(kind, to_client, data)
                    await to.send(frame(data), UNSENT_BYTES_MAX)
                    piece = await stream.next()
            finally:
                stream.cancel()

        return StreamedAnswer(call, answer, log)

    return handler
