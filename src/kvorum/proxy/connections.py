"""Who asks, and the connections to the members for his calls.

All use the same connections. What differs is the token that goes with the calls, and whether the
member is to refuse them while it knows no leader.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from kvorum.client.calls.transport import Transport
from kvorum.rpc.grpc.auth import token_of
from kvorum.rpc.http2.headers import Headers

if TYPE_CHECKING:
    from kvorum.proxy.forward import Pass
    from kvorum.proxy.leases import Renewals
    from kvorum.proxy.watch_broadcast import Feeds
    from kvorum.rpc.grpc.calls import Call, CallHandler, StreamMethod, UnaryMethod

CALLERS_MAX: Final = 1000
"""Known at a time; calls under way keep theirs."""


class Caller:
    """One token, or none."""

    __slots__ = ("feeds", "has_token", "renewals", "requires_leader", "transport")

    def __init__(self, transport: Transport, *, has_token: bool, requires_leader: bool) -> None:
        self.transport = transport
        self.has_token = has_token
        self.requires_leader = requires_leader
        self.feeds: Feeds | None = None
        """What he watches, once he does."""
        self.renewals: Renewals | None = None
        """Of his leases, likewise."""


class ProxyCallers:
    """The methods of the proxy, as `rpc.grpc.routing` wants them.

    Args:
        transport: to the members.
        unary, streams: the methods by path, which are told who asks.
    """

    by_certificate = False

    def __init__(
        self,
        transport: Transport,
        unary: Mapping[str, Pass],
        streams: Mapping[str, Callable[[Caller, Call], CallHandler]],
    ) -> None:
        self._transport = transport
        self._unary = unary
        self._streams = streams
        self._callers: dict[tuple[bytes | None, bool], Caller] = {}

    def user(self, headers: Headers, common_name: bytes) -> bytes:
        """Only the members know."""
        return b""

    def unary(self, path: str, headers: Headers, common_name: bytes) -> UnaryMethod:
        return partial(self._unary[path], self._caller(headers))

    def stream(self, path: str, headers: Headers, common_name: bytes) -> StreamMethod:
        return partial(self._streams[path], self._caller(headers))

    def _caller(self, headers: Headers) -> Caller:
        token = token_of(headers)
        requires_leader = any(header == (b"hasleader", b"true") for header in headers)
        caller = self._callers.get((token, requires_leader))
        if caller is None:
            if len(self._callers) >= CALLERS_MAX:
                self._callers.clear()
            shown = None if token is None else token.decode("latin-1")
            transport = self._transport.as_caller(shown, require_leader=requires_leader)
            caller = Caller(transport, has_token=token is not None, requires_leader=requires_leader)
            self._callers[token, requires_leader] = caller
        return caller


class EverybodyAsks:
    """It always matters who asks: the members decide what he may do."""

    enabled = True
