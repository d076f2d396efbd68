"""Unary calls for blocking callers, whose transport runs on a background loop.

Handing a call to the loop's thread costs as much CPU as the call. So a busy caller gets a second
connection to the endpoint, and drives it itself. One thread at a time does that; the others, every
login and every retry use the loop. So do the calls during the dial, each of which takes it a step
further without waiting.

The connection is closed when idle, because nothing would answer a member that is shutting down.
"""

import asyncio
import threading
import weakref
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Any, Final

from google.protobuf.message import Message

from kvorum.client.calls.blocking import BlockingConnection
from kvorum.client.calls.call_state import SilenceError
from kvorum.client.calls.connection import Connection
from kvorum.client.calls.endpoint import Endpoint
from kvorum.client.calls.methods import Method, decode
from kvorum.client.calls.retry import Deadline
from kvorum.client.calls.token import REQUIRE_LEADER
from kvorum.client.calls.transport import FirstAttempt, Transport
from kvorum.errors import WireError

IDLE_S: Final = 1.0
CALLS_BEFORE_DIAL: Final = 20
"""So many calls without a pause of `IDLE_S` suggest that a dial will pay off."""
BATCHED_CALLS: Final = 4
"""With so many calls on the loop, one more shares their system calls, and costs less there."""
_NO_WAIT: Final = 0.0


class DirectCalls:
    """Stands in for `transport` in unary calls. `unary` blocks, and never suspends.

    Args:
        loop: The transport's event loop.
        run: Runs a coroutine function on that loop, and waits for its result.
    """

    def __init__(
        self,
        transport: Transport,
        loop: asyncio.AbstractEventLoop,
        run: Callable[[Callable[[], Awaitable[Any]]], Any],
    ) -> None:
        self.options = transport.options
        self._transport, self._loop, self._run = transport, loop, run
        self._on_loop: set[Deadline] = set()
        """One entry for each call that waits for the loop."""
        self._lock = threading.Lock()
        """Guards the fields below. Nobody waits for it, so it is safe with gevent and signals."""
        self._connections: dict[str, BlockingConnection] = {}
        self._undialable: weakref.WeakSet[Connection] = weakref.WeakSet()
        """The loop's connections beside which a second one could not be dialed."""
        self._calls_count = 0
        self._used_s = 0.0

    async def unary[RequestT: Message, ResponseT: Message](
        self,
        method: Method[RequestT, ResponseT],
        request: RequestT,
        *,
        timeout_s: float | None,
        endpoint: str | None = None,
    ) -> ResponseT:
        deadline, first = Deadline(timeout_s), None
        # Try it on this thread, unless it names an endpoint, or the loop or the lock is busy.
        if endpoint is None and len(self._on_loop) < BATCHED_CALLS and self._lock.acquire(False):
            try:
                outcome = self._attempt(method, request, deadline)
            finally:
                self._lock.release()
            if not isinstance(outcome, FirstAttempt):
                return outcome
            first = outcome
        try:
            self._on_loop.add(deadline)
            response: ResponseT = self._run(
                lambda: self._transport.unary(
                    method, request, timeout_s=deadline.left_s(), endpoint=endpoint, first=first
                )
            )
        finally:
            self._on_loop.discard(deadline)
        return response

    def close(self) -> None:
        """Close the connections. A call in flight raises `ClientClosedError`."""
        for connection in tuple(self._connections.values()):
            connection.abort()
        if self._lock.acquire(blocking=False):  # otherwise `_close_if_idle` does the rest
            try:
                for connection in tuple(self._connections.values()):
                    self._drop(connection)
            finally:
                self._lock.release()

    def _attempt[RequestT: Message, ResponseT: Message](
        self, method: Method[RequestT, ResponseT], request: RequestT, deadline: Deadline
    ) -> ResponseT | FirstAttempt:
        """Return the response, or else the attempt from which the loop must go on."""
        transport, options = self._transport, self.options
        endpoint = transport.balancer.choose(self._loop, transport.ring.next())
        token, message = transport.cached_token, request.SerializeToString()
        if token is None or len(message) > options.send_bytes_max:  # the loop logs in, or rejects
            return FirstAttempt(endpoint)
        try:
            connection = self._connection_to(endpoint)
            if connection is None or transport.closed:
                return FirstAttempt(endpoint)
            seeks_leader = transport.seeks_leader(method, request, transport.ring)
            metadata = (*token, *(REQUIRE_LEADER if seeks_leader else transport.unary_metadata))
            left_s = deadline.left_s()
            patience_s = transport.patience_s(method, transport.ring, left_s)
            response = connection.call(method.path, message, metadata, left_s, patience_s)
            return decode(method, response)
        except WireError as error:
            return FirstAttempt(endpoint, error, token)
        except SilenceError as silence:
            self._connections.pop(endpoint.text, None)  # the silent call owns it now
            return FirstAttempt(endpoint, silence, token)
        except BaseException:  # such as KeyboardInterrupt, which may have split a frame
            if (interrupted := self._connections.get(endpoint.text)) is not None:
                self._drop(interrupted)
            raise

    def _connection_to(self, endpoint: Endpoint) -> BlockingConnection | None:
        """Return a connection that is ready. Without one, count the call towards a dial."""
        before_s, self._used_s = self._used_s, monotonic()
        if (connection := self._connections.get(endpoint.text)) is not None:
            if not connection.http2.has_preface:
                return self._continue_dial(endpoint, connection)
            if connection.can_call():
                return connection
            self._drop(connection)
        self._calls_count = self._calls_count + 1 if self._used_s - before_s < IDLE_S else 1
        if self._calls_count > CALLS_BEFORE_DIAL:
            self._start_dial(endpoint)
        return None

    def _start_dial(self, endpoint: Endpoint) -> None:
        # Only the address of a working connection: the loop resolves, proxies and verifies.
        channels, options = self._transport.channels, self.options
        working = channels.established(self._loop, endpoint)
        if working is None or working in self._undialable:
            return
        self._calls_count = 0
        keepalive_s = channels.pings.interval_s, options.keepalive_timeout_s
        connection = BlockingConnection(
            endpoint.text, endpoint.authority, options.receive_bytes_max, keepalive_s
        )
        route = channels.route_of(working)
        if route is None or not connection.start_dial(*route):
            self._undialable.add(working)
            return
        self._connections[endpoint.text] = connection
        self._loop.call_soon_threadsafe(self._close_if_idle, connection)
        connection.continue_dial(_NO_WAIT)

    def _continue_dial(
        self, endpoint: Endpoint, connection: BlockingConnection
    ) -> BlockingConnection | None:
        """Return the connection once it is ready; None while it dials, or if the dial fails."""
        connection.continue_dial(_NO_WAIT)
        if connection.can_call():
            return connection
        if not connection.is_dialing:
            self._drop(connection)
            if working := self._transport.channels.established(self._loop, endpoint):
                self._undialable.add(working)
        return None

    def _close_if_idle(self, connection: BlockingConnection) -> None:
        """Run on the loop, again and again, until the connection is idle or closed."""
        if monotonic() - connection.received_s >= IDLE_S and self._lock.acquire(blocking=False):
            try:
                if self._connections.get(connection.endpoint) is connection:  # not handed over
                    self._drop(connection)
            finally:
                self._lock.release()
        elif not connection.is_closed:
            self._loop.call_later(IDLE_S / 2, self._close_if_idle, connection)

    def _drop(self, connection: BlockingConnection) -> None:
        if self._connections.get(connection.endpoint) is connection:
            del self._connections[connection.endpoint]
        self._transport.channels.pings.on_close(connection.http2.problem, connection.ping_after_s)
        connection.close()
