"""Methods as each caller may use them, while authentication is enabled.

Who asks is looked up once for a unary call, and for a stream whenever that wants to know: a token
may run out meanwhile. The methods of a user are made once and kept.

Source: docs/facts/client.md, "Metadata of a call" and "Users and roles".
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Mapping
from typing import Any, Final, Generic, Protocol, TypeVar

from kvorum.errors import Code, StatusError, TooManyRequestsError, WireError
from kvorum.rpc.grpc.calls import Call, CallHandler, StreamMethod, UnaryMethod
from kvorum.rpc.http2.headers import Headers
from kvorum.server.ports.clients import Caller, CallersPort, UsersPort

TOKEN: Final = b"token"
AUTHORIZATION: Final = b"authorization"
BEARER: Final = b"Bearer "
OF_GATEWAY: Final = b"grpcgateway-accept"
"""With it stock knows its gateway, whose certificate is not the client's."""

CALLERS_MAX: Final = 1000
"""Users whose methods are kept: 15 KB each."""
HELD_MAX: Final = 100
"""Messages of a stream that wait until this member has heard of the client's login."""

ApiT = TypeVar("ApiT")


class CallersMethods(Protocol):
    """Methods as each caller may use them; `Callers` has them from a member."""

    by_certificate: bool

    def user(self, headers: Headers, common_name: bytes) -> bytes: ...
    def unary(self, path: str, headers: Headers, common_name: bytes) -> UnaryMethod: ...
    def stream(self, path: str, headers: Headers, common_name: bytes) -> StreamMethod: ...


class Callers(Generic[ApiT]):
    """Gives each caller the methods with that caller's rights.

    Args:
        port: tells who asks, and what he may ask.
        unary, streams: make the methods of a service's server, by path.
        by_certificate: a client without a token is the user whom its certificate names.
    """

    def __init__(
        self,
        port: CallersPort[ApiT],
        unary: Callable[[ApiT], Mapping[str, tuple[Any, UnaryMethod]]],
        streams: Callable[[ApiT], Mapping[str, tuple[Any, StreamMethod]]],
        *,
        by_certificate: bool,
    ) -> None:
        self.by_certificate = by_certificate
        self._port = port
        self._unary = unary
        self._streams = streams
        self._methods: dict[Caller, Mapping[str, tuple[Any, UnaryMethod]]] = {}

    def user(self, headers: Headers, common_name: bytes) -> bytes:
        """Who sent these headers; empty: nobody that is known."""
        return self._port.caller(token_of(headers), self._name(headers, common_name)).user

    def unary(self, path: str, headers: Headers, common_name: bytes) -> UnaryMethod:
        """The method at `path`, for whoever sent these headers.

        Args:
            path: one that there is.
            headers: of the call.
            common_name: of the client's certificate; empty without one.
        """
        token = token_of(headers)
        name = self._name(headers, common_name)
        caller = self._port.caller(token, name)
        if caller.is_known or not self._port.is_to_come(token):
            return self._method(path, caller)

        async def later(request: Any, raw: bytes) -> Any:
            await self._port.wait_linearizable()
            caller = self._port.caller(token, name)
            response = self._method(path, caller)(request, raw)
            return await response if inspect.isawaitable(response) else response

        return later

    def _method(self, path: str, caller: Caller) -> UnaryMethod:
        methods = self._methods.get(caller)
        if methods is None:
            if len(self._methods) >= CALLERS_MAX:
                self._methods.clear()
            methods = self._methods[caller] = self._unary(self._port.api(lambda: caller))
        return methods[path][1]

    def stream(self, path: str, headers: Headers, common_name: bytes) -> StreamMethod:
        """As `unary`, of a streaming method."""
        token, name = token_of(headers), self._name(headers, common_name)
        api = self._port.api(lambda: self._port.caller(token, name))
        method = self._streams(api)[path][1]
        if self._port.caller(token, name).is_known or not self._port.is_to_come(token):
            return method
        return lambda call: LateStream(method, call, self._port)

    def _name(self, headers: Headers, common_name: bytes) -> bytes:
        if not common_name or not self.by_certificate:
            return b""
        return b"" if any(name == OF_GATEWAY for name, _ in headers) else common_name


class OpenStream:
    """A streaming call that was begun while everybody might do everything.

    When authentication has been enabled it may go on, and be asked nothing more: the client is told
    to come again, which client libraries do by themselves. Then it is asked who it is.
    """

    __slots__ = ("_handler", "_users")

    def __init__(self, method: StreamMethod, call: Call, users: UsersPort) -> None:
        self._users = users
        self._handler = method(call)

    def message(self, request: Any) -> None:
        if self._users.enabled:
            text = "etcdserver: authentication was enabled, open the stream again"
            raise StatusError(Code.UNAVAILABLE, text)
        self._handler.message(request)

    def half_closed(self) -> None:
        self._handler.half_closed()

    def closed(self) -> None:
        self._handler.closed()


class LateStream:
    """A streaming call whose client has logged in at another member just now."""

    def __init__(self, method: StreamMethod, call: Call, port: CallersPort[Any]) -> None:
        self._method = method
        self._call = call
        self._held: list[Any] = []
        self._half_closed = False
        self._handler: CallHandler | None = None
        self._task = asyncio.ensure_future(self._begin(port))

    async def _begin(self, port: CallersPort[Any]) -> None:
        try:
            await port.wait_linearizable()
            handler = self._handler = self._method(self._call)
            for request in self._held:
                handler.message(request)
            if self._half_closed:
                handler.half_closed()
        except WireError as error:
            self._call.finish(error)

    def message(self, request: Any) -> None:
        if self._handler is not None:
            self._handler.message(request)
        elif len(self._held) >= HELD_MAX:
            raise TooManyRequestsError
        else:
            self._held.append(request)

    def half_closed(self) -> None:
        self._half_closed = True
        if self._handler is not None:
            self._handler.half_closed()

    def closed(self) -> None:
        self._task.cancel()
        if self._handler is not None:
            self._handler.closed()


def token_of(headers: Headers) -> bytes | None:
    """The token that a call shows; None: none."""
    found = None
    for name, value in headers:
        if name == TOKEN:
            return value.removeprefix(BEARER)
        if name == AUTHORIZATION and found is None:
            found = value.removeprefix(BEARER)
    return found
