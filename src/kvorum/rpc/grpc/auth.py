"""Puts every method behind its caller's authorization gate, while authentication is enabled.

The gate (`AuthGate`) checks permissions. A method is bound to the caller's token, not to its user:
every check resolves it, because it may end while the call waits. Unary methods are cached by token.

Source: docs/facts/client.md, "gRPC metadata" and "Users and roles".
"""

import asyncio
import inspect
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, Protocol

from kvorum.errors import TooManyRequestsError, WireError
from kvorum.http2.headers import Headers
from kvorum.rpc.grpc.calls import Call, StreamMethod, UnaryMethod
from kvorum.runtime.clock import monotonic_s
from kvorum.server.interfaces.clients import (
    AuthGate,
    AuthState,
    CallerResolver,
    GatedApi,
    reopen_error,
)
from kvorum.server.interfaces.coroutines import cancel_and_forget

TOKEN: Final = b"token"
AUTHORIZATION: Final = b"authorization"
BEARER: Final = b"Bearer "
GATEWAY_HEADER: Final = b"grpcgateway-accept"
"""Header by which stock etcd recognizes its gateway, whose certificate is not the client's."""

METHODS_MAX: Final = 10_000
"""Cached methods, each bound to one token, at 3 KB each."""
METHOD_AGE_S_MAX: Final = 10.0
"""An older method is evicted at the next cache miss, because its token may have ended."""
CACHED_TOKEN_BYTES_MAX: Final = 4096
"""A client can lengthen a simple token at will."""
HELD_MAX: Final = 100
"""Messages that a stream may queue while this member catches up with the Raft log."""

_MethodKey = tuple[str, bytes | None, bytes | None]
"""The path, the token and the common name."""


class CallersMethods(Protocol):
    """Per-caller method lookup. `Callers` implements it for a member."""

    by_certificate: bool

    def user(self, headers: Headers, common_name: bytes | None) -> bytes: ...
    def unary(self, path: str, headers: Headers, common_name: bytes | None) -> UnaryMethod: ...
    def stream(self, path: str, headers: Headers, common_name: bytes | None) -> StreamMethod: ...


class Callers[ApiT: GatedApi]:
    """Binds methods to each caller's permissions.

    Args:
        port: authenticates callers and provides their API.
        unary: builds the unary method at a path for an API object.
        streams: builds the streaming methods for an API object, by path.
        by_certificate: authenticate a client without a token by its certificate's common name.
    """

    def __init__(
        self,
        port: CallerResolver[ApiT],
        unary: Callable[[ApiT, str], UnaryMethod],
        streams: Callable[[ApiT], Mapping[str, tuple[Any, StreamMethod]]],
        *,
        by_certificate: bool,
    ) -> None:
        self.by_certificate = by_certificate
        self._port = port
        self._unary = unary
        self._streams = streams
        self._methods: OrderedDict[_MethodKey, UnaryMethod] = OrderedDict()
        self._cached_s: deque[float] = deque()
        """When each of `_methods` was cached."""

    def user(self, headers: Headers, common_name: bytes | None) -> bytes:
        """Return the name of the authenticated user, or empty if there is none."""
        return self._port.caller(token_of(headers), self._name(headers, common_name)).user

    def unary(self, path: str, headers: Headers, common_name: bytes | None) -> UnaryMethod:
        """Return the unary method at `path`, which must exist, bound to the caller."""
        token = token_of(headers)
        name = self._name(headers, common_name)
        method = self._methods.get((path, token, name))
        if method is not None:
            return method
        api = self._api(token, name)
        method = api.access.guarded(path, self._unary(api, path))
        # An unknown token is not cached. It may be of a login that is not applied here yet.
        if not self._port.caller(token, name).is_known:
            return partial(self._after_login, method) if self._port.is_to_come(token) else method
        if len(token or b"") <= CACHED_TOKEN_BYTES_MAX:
            self._cache((path, token, name), method)
        return method

    def _cache(self, key: _MethodKey, method: UnaryMethod) -> None:
        now_s = monotonic_s()
        self._methods[key] = method
        self._cached_s.append(now_s)
        while len(self._methods) > METHODS_MAX or now_s - self._cached_s[0] > METHOD_AGE_S_MAX:
            self._methods.popitem(last=False)
            self._cached_s.popleft()

    async def _after_login(self, method: UnaryMethod, request: Any, raw: bytes) -> Any:
        await self._port.wait_linearizable()
        response = method(request, raw)
        return await response if inspect.isawaitable(response) else response

    def _api(self, token: bytes | None, name: bytes | None) -> ApiT:
        return self._port.api(partial(self._port.caller, token, name), token)

    def stream(self, path: str, headers: Headers, common_name: bytes | None) -> StreamMethod:
        """Return the streaming method at `path`, bound to the caller."""
        token, name = token_of(headers), self._name(headers, common_name)
        api = self._api(token, name)
        method = self._streams(api)[path][1]  # after the request class
        is_late = not self._port.caller(token, name).is_known and self._port.is_to_come(token)
        login = self._port.wait_linearizable if is_late else None  # its login may not be applied
        return lambda call: GuardedStream(method, call, api.access, path, login)

    def _name(self, headers: Headers, common_name: bytes | None) -> bytes | None:
        """Return the certificate's common name if it may authenticate the caller."""
        if common_name is None or not self.by_certificate:
            return None
        return None if any(name == GATEWAY_HEADER for name, _ in headers) else common_name


class OpenStream:
    """A streaming call that started while authentication was disabled.

    Once authentication is enabled its next message fails with UNAVAILABLE. Client libraries then
    reopen it by themselves, and are authenticated. `WatchPermissions` ends one that has watchers.
    """

    __slots__ = ("_handler", "_users")

    def __init__(self, method: StreamMethod, call: Call, users: AuthState) -> None:
        self._users = users
        self._handler = method(call)

    def message(self, request: Any) -> None:
        if self._users.enabled:
            raise reopen_error()
        self._handler.message(request)

    def half_closed(self) -> None:
        self._handler.half_closed()

    def closed(self) -> None:
        self._handler.closed()


class GuardedStream:
    """A streaming call whose messages reach the method only once the gate has admitted them.

    Args:
        login: waits until this member has applied the client's login; None if it already has.
    """

    def __init__(
        self,
        method: StreamMethod,
        call: Call,
        gate: AuthGate,
        path: str,
        login: Callable[[], Awaitable[None]] | None,
    ) -> None:
        self._call = call
        self._gate = gate
        self._path = path
        self._handler = method(call)
        self._held: deque[Any] = deque()
        self._half_closed = False
        self._task = None if login is None else asyncio.ensure_future(self._catch_up(login))

    def message(self, request: Any) -> None:
        if self._task is None and self._gate.admits(self._path, request):
            self._handler.message(request)
            return
        if len(self._held) >= HELD_MAX:
            raise TooManyRequestsError
        self._held.append(request)
        if self._task is None:
            self._task = asyncio.ensure_future(self._catch_up(login=None))

    async def _catch_up(self, login: Callable[[], Awaitable[None]] | None) -> None:
        try:
            if login is not None:
                await login()
            while self._held:
                request = self._held.popleft()
                if not self._gate.admits(self._path, request):  # undecided; a denial raises
                    await self._gate.admit(self._path, request)
                self._handler.message(request)
        except WireError as error:
            self._call.finish(error)
            return
        self._task = None
        if self._half_closed:
            self._handler.half_closed()

    def half_closed(self) -> None:
        self._half_closed = True
        if self._task is None:
            self._handler.half_closed()

    def closed(self) -> None:
        self._held.clear()
        if self._task is not None:
            cancel_and_forget(self._task)
            self._task = None
        self._handler.closed()


def token_of(headers: Headers) -> bytes | None:
    """Return the auth token in the request headers, or None."""
    token = None
    for name, value in headers:
        if name == TOKEN:
            return value.removeprefix(BEARER)
        if name == AUTHORIZATION and token is None:
            token = value.removeprefix(BEARER)
    return token
