"""Per-caller state of the gRPC proxy, keyed by auth token and the require-leader flag.

All callers share the same upstream connections.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from kvorum.client.calls.transport import Transport
from kvorum.http2.headers import Headers
from kvorum.rpc.grpc.auth import token_of
lazy from kvorum.proxy.forward import UnaryHandler
lazy from kvorum.proxy.leases import Renewals
lazy from kvorum.proxy.watch_broadcast import Feeds
lazy from kvorum.rpc.grpc.calls import Call, CallHandler, StreamMethod, UnaryMethod

CALLERS_MAX: Final = 1000
"""The size of the caller table. Calls in flight keep their `Caller` when it is cleared."""


class Caller:
    """The clients that share a token (or have none) and a require-leader setting."""

    __slots__ = ("feeds", "has_token", "renewals", "requires_leader", "transport")

    def __init__(self, transport: Transport, *, has_token: bool, requires_leader: bool) -> None:
        self.transport = transport
        self.has_token = has_token
        self.requires_leader = requires_leader
        self.feeds: Feeds | None = None
        """The caller's upstream watches, created on first use."""
        self.renewals: Renewals | None = None
        """The caller's lease renewals, created on first use."""


class ProxyCallers:
    """Binds the proxy's methods to the caller of each request, for `rpc.grpc.routing`.

    Args:
        transport: The upstream transport.
        unary, streams: The methods by path. They take the caller as their first argument.
    """

    by_certificate = False

    def __init__(
        self,
        transport: Transport,
        unary: Mapping[str, UnaryHandler],
        streams: Mapping[str, Callable[[Caller, Call], CallHandler]],
    ) -> None:
        self._transport = transport
        self._unary = unary
        self._streams = streams
        self._callers: dict[tuple[bytes | None, bool], Caller] = {}

    def user(self, headers: Headers, common_name: bytes | None) -> bytes:
        """Return no user: only the members can resolve a token."""
        return b""

    def unary(self, path: str, headers: Headers, common_name: bytes | None) -> UnaryMethod:
        return partial(self._unary[path], self._caller(headers))

    def stream(self, path: str, headers: Headers, common_name: bytes | None) -> StreamMethod:
        return partial(self._streams[path], self._caller(headers))

    def _caller(self, headers: Headers) -> Caller:
        token = token_of(headers)
        requires_leader = any(header == (b"hasleader", b"true") for header in headers)
        caller = self._callers.get((token, requires_leader))
        if caller is None:
            if len(self._callers) >= CALLERS_MAX:
                self._callers.clear()
            token_text = None if token is None else token.decode("latin-1")
            transport = self._transport.as_caller(token_text, require_leader=requires_leader)
            caller = Caller(transport, has_token=token is not None, requires_leader=requires_leader)
            self._callers[token, requires_leader] = caller
        return caller


class AlwaysAuthenticate:
    """An auth state that is always enabled, so that every call is bound to its caller."""

    enabled = True
