"""An HTTP/2 connection to one endpoint, on the event loop.

One task owns it: it dials, sends the keepalive pings, and closes the socket when it ends. So the
connection also ends with `asyncio.run`, which cancels all tasks.

Source: gRPC "Keepalive User Guide".
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Final, cast

from kvorum.client.calls.dial import DIAL_TIMED_OUT
from kvorum.client.calls.endpoint import Endpoint
from kvorum.client.calls.limits import KEEPALIVE_TIMEOUT_S_UNSET, LIMITS, UNSENT_BYTES_MAX
from kvorum.client.calls.status import CLOSED, PING_TIMED_OUT, describe_loss
from kvorum.client.calls.token import Metadata
from kvorum.client.options import KEEPALIVE_TIME_S_MIN, ClientOptions
from kvorum.errors import ConfigError
from kvorum.http2.client import PING_ACK_DELAY_S, ClientConnection, ResponseReceiver
from kvorum.http2.streams import Stream

DIAL_S_MIN: Final = 5.0
"""A dial outlasts its callers' timeouts by up to this, so that a slow handshake serves a retry."""
FRESH_S: Final = 0.005
"""After a longer silence, `catch_up` is worth its system call."""
CATCH_UP_ITERATIONS_MAX: Final = 16
DRAIN_AGE_S_MIN: Final = 2.0
"""Limits the handshakes that a cluster without a leader gets from each client."""

Dial = Callable[[Endpoint, asyncio.Protocol], Awaitable[socket.socket]]
"""Connects a protocol. Raises OSError with the reason as its text."""


class Pings:
    """The ping interval of a client. As in grpc-go, it doubles when a server objects to it."""

    def __init__(self, options: ClientOptions) -> None:
        self.interval_s = max(options.keepalive_time_s, KEEPALIVE_TIME_S_MIN)

    def on_close(self, reason: str, interval_s: float) -> None:
        """Double the interval of a connection that the server has closed for its pings."""
        if "too_many_pings" in reason:
            self.interval_s = max(self.interval_s, 2 * interval_s)


class Connection(asyncio.Protocol):
    """A connection, from its dial to its close. It is never reopened."""

    def __init__(
        self, endpoint: Endpoint, options: ClientOptions, dial: Dial, pings: Pings
    ) -> None:
        self.endpoint = endpoint
        self.cause: Exception | None = None
        """The unexpected exception that ended the dial, if any."""
        self.member_ids: set[int] = set()
        """The members that respond on it. Empty until `Transport._identify` has asked."""
        self.accepted_token: Metadata = ()
        """The last auth token that is known to work on it."""
        self._pings, self._ping_interval_s = pings, pings.interval_s
        self.receive_bytes_max = options.receive_bytes_max
        self.is_closed_by_client = False
        self.loop = asyncio.get_running_loop()
        self._options = options
        self._transport: asyncio.Transport | None = None
        self._is_paused = self._is_flush_scheduled = self._awaits_reply = False
        """`_awaits_reply`: nothing has arrived since the last request, which may have timed out."""
        self._received_s = monotonic()  # uvloop's clock stands still while the loop is blocked
        self._dialed_s = self._caught_up_s = self._received_s
        self.greeted_s = inf
        """When the server's preface arrived."""
        self.raw: socket.socket | None = None
        self._preface_received = asyncio.Event()
        self._waiters: dict[asyncio.Future[None], None] = {}
        self.http2 = ClientConnection(self._schedule_flush, LIMITS)
        self.task = self.loop.create_task(self._run(dial), name="kvorum-connection")
        self.task.add_done_callback(self._on_task_done)

    async def _run(self, dial: Dial) -> None:
        try:
            async with asyncio.timeout(max(self._options.dial_timeout_s, DIAL_S_MIN)):
                self.raw = await dial(self.endpoint, self)
                await self._preface_received.wait()
        except (OSError, ConfigError) as error:  # the system's CAs are read on first use
            self._close(str(error) or DIAL_TIMED_OUT)  # `TimeoutError` has no text
            return
        except Exception as error:
            self.cause = error
            self._close(f"dial failed: {error!r}")
            return
        await self._keep_alive()
        self._close(PING_TIMED_OUT)

    async def _keep_alive(self) -> None:
        """Ping a silent server, and return when it does not respond."""
        options, interval_s = self._options, self._ping_interval_s
        while True:
            received_s = self._received_s
            if (left_s := received_s + interval_s - monotonic()) > 0:
                await asyncio.sleep(left_s)
            elif self.http2.streams or self._awaits_reply or options.keepalive_without_calls:
                self.http2.ping()
                self._flush()  # now, or a blocked loop would use up the timeout
                await asyncio.sleep(options.keepalive_timeout_s or KEEPALIVE_TIMEOUT_S_UNSET)
                if self._received_s == received_s:
                    return
            else:  # members disconnect clients that ping without calls
                await asyncio.sleep(interval_s)

    @property
    def may_be_stale(self) -> bool:
        return monotonic() - self._received_s > FRESH_S

    async def catch_up(self) -> None:
        """Process what has arrived while the event loop was blocked or stopped.

        A write on a connection that the server has closed meanwhile could not be retried.
        """
        for _ in range(CATCH_UP_ITERATIONS_MAX):
            is_fresh = monotonic() - self._caught_up_s <= FRESH_S  # another caller has looked
            if self.raw is None or self.http2.is_draining or is_fresh:
                return
            try:
                self.raw.recv(1, socket.MSG_PEEK)
            except BlockingIOError:
                self._caught_up_s = monotonic()
                return
            except OSError:
                pass  # the transport is about to report it
            await asyncio.sleep(0)

    async def wait_changed(self) -> None:
        """Wait until the connection may have become able to open a stream, or has ended."""
        waiter = self.loop.create_future()
        self._waiters[waiter] = None
        try:
            await waiter
        except asyncio.CancelledError:
            self._waiters.pop(waiter, None)
            self.loop.call_soon(self._wake_waiters)  # pass on a free stream that was meant for us
            raise

    def open(self, headers: bytes, body: bytes | None, receiver: ResponseReceiver) -> Stream:
        """Open a stream. Requires `http2.can_open`."""
        self._awaits_reply = True
        if self.http2.streams or self._is_flush_scheduled:
            return self.http2.open(headers, body, receiver)
        self._is_flush_scheduled = True  # a lone request does not wait for others to join it
        stream = self.http2.open(headers, body, receiver)
        self._flush()
        return stream

    def drain(self) -> None:
        """Open no more streams, and close after the last one, unless the connection is new."""
        if monotonic() - self._dialed_s >= DRAIN_AGE_S_MIN:
            self.http2.is_draining = True
            self._schedule_flush()

    def close(self) -> None:
        """Close the connection. Its calls raise `ClientClosedError`."""
        self.is_closed_by_client = True
        self._flush()
        self._close(CLOSED)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._close(CLOSED)
        with suppress(asyncio.CancelledError):
            task.result()  # the task then drops that error, whose frames refer to this object

    def _close(self, reason: str) -> None:
        self._pings.on_close(self.http2.problem, self._ping_interval_s)
        self.http2.lost(reason)
        self.task.cancel()
        if self._transport is not None:
            self._transport.abort()
            self._transport = None
        self._wake_waiters()

    def _schedule_flush(self) -> None:
        if not self._is_flush_scheduled and self._transport is not None:
            self._is_flush_scheduled = True
            self.loop.call_soon(self._flush)

    def _flush(self) -> None:
        http2, transport = self.http2, self._transport
        self._is_flush_scheduled = True  # so that the output of `refill` schedules no second one
        while transport is not None and not transport.is_closing():
            if not self._is_paused:
                http2.refill()
            if not http2.output:
                break
            transport.write(b"".join(http2.take_output()))
            if self._is_paused and transport.get_write_buffer_size() > UNSENT_BYTES_MAX:
                self._close("the server does not read")
        self._is_flush_scheduled = False
        if transport is not None and (http2.closing or (http2.is_draining and not http2.streams)):
            self._close(CLOSED)
        elif self._waiters:
            self._wake_waiters()

    def _wake_waiters(self) -> None:
        """Wake as many waiters as can proceed, oldest first."""
        http2, waiters = self.http2, self._waiters
        if http2.is_draining:
            wakes_left = len(waiters)
        else:
            wakes_left = http2.streams_max - len(http2.streams) if http2.has_preface else 0
        while waiters and wakes_left > 0:
            waiter = next(iter(waiters))
            del waiters[waiter]
            if not waiter.done():
                waiter.set_result(None)
                wakes_left -= 1

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        if self.http2.closing:  # closed in the last step of the dial
            self._close(CLOSED)
        self._flush()

    def data_received(self, data: bytes) -> None:
        self._received_s, self._awaits_reply = monotonic(), False
        was_ack_pending = self.http2.pending_ping_ack
        self.http2.receive(data)
        if self.http2.pending_ping_ack and not was_ack_pending:
            self.loop.call_later(PING_ACK_DELAY_S, self.http2.send_ping_ack)
        if self.greeted_s == inf and self.http2.has_preface:
            self.greeted_s = self._received_s
            self._preface_received.set()
        self._flush()

    def eof_received(self) -> None:
        self._close(CLOSED)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._close(describe_loss(exc))

    def pause_writing(self) -> None:
        self._is_paused = True

    def resume_writing(self) -> None:
        self._is_paused = False
        self._schedule_flush()
