"""Receivers of request bodies on the peer port."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from kvorum.errors import DecodeError
from kvorum.logs.logger import Logger
from kvorum.peer.checks import reject
from kvorum.peer.chunks import ChunkDecoder
from kvorum.peer.snapshots import SnapshotReceiver
from kvorum.rpc.http.exchange import Exchange
from kvorum.rpc.http.http1 import Http1Exchange
from kvorum.rpc.http.messages import HttpResponse

IDLE_ROUNDS: Final = 5
"""Idleness is counted in timer rounds, not by the clock: after a local stall the deadline would
have passed, with received bytes still unread.
"""
MESSAGE_BODY_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit of a posted Raft message: an append has up to 1 MiB of entries, or one of any size."""
SMALL_BODY_BYTES_MAX: Final = 64 * 1024

BodyHandler = Callable[[bytes], "HttpResponse | Awaitable[HttpResponse]"]


class BodyReceiver:
    """Buffers a body, and responds when it is complete.

    Args:
        handler: builds the response from the body; it may return an awaitable.
        size_max: a longer body is rejected.
    """

    def __init__(
        self,
        exchange: Exchange,
        handler: BodyHandler,
        log: Logger,
        *,
        size_max: int = SMALL_BODY_BYTES_MAX,
    ) -> None:
        self._exchange = exchange
        self._handler = handler
        self._log = log
        self._size_max = size_max
        self._body = bytearray()
        self._refused = False
        self._task: asyncio.Task[None] | None = None

    def data(self, chunk: bytes, ended: bool) -> None:
        if self._refused:
            return
        self._body += chunk
        if len(self._body) > self._size_max:
            self._refused = True
            self._body.clear()
            self._exchange.respond(reject(413, "request body too large"))
        elif ended:
            response = self._handler(bytes(self._body))
            if isinstance(response, HttpResponse):
                self._exchange.respond(response)
            else:
                self._task = asyncio.ensure_future(self._respond_later(response))

    def cancelled(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _respond_later(self, response: Awaitable[HttpResponse]) -> None:
        try:
            self._exchange.respond(await response)
        except Exception as error:
            self._log.error("failed to handle a peer request", error=error)
            self._exchange.respond(reject(500, "internal error"))


class StreamBody:
    """The empty body of a stream request. Its cancellation ends the stream."""

    def __init__(self, lost: Callable[[], None]) -> None:
        self._lost = lost

    def data(self, chunk: bytes, ended: bool) -> None:
        """Ignore the data."""

    def cancelled(self) -> None:
        self._lost()


class SnapshotBody:
    """Streams a snapshot's body into a file, with backpressure from the disk.

    Args:
        receive: handles the complete snapshot and returns the response.
        idle_s_max: the idle timeout, after which the download is discarded. Without it only TCP
            would notice a dead sender.
    """

    def __init__(
        self,
        exchange: Exchange,
        receiver: SnapshotReceiver,
        receive: Callable[[SnapshotReceiver], Awaitable[HttpResponse]],
        log: Logger,
        *,
        idle_s_max: float,
    ) -> None:
        self._exchange = exchange
        self._receiver = receiver
        self._receive = receive
        self._log = log
        self._is_done = False
        self._task: asyncio.Task[None] | None = None
        self._loop = asyncio.get_running_loop()
        self._idle_s_max = idle_s_max
        self._quiet_rounds = 0
        self._round = self._loop.call_later(idle_s_max / IDLE_ROUNDS, self._end_round)
        receiver.on_written = partial(self._loop.call_soon_threadsafe, self._written)
        exchange.disable_timeout()
        if isinstance(exchange, Http1Exchange):
            exchange.decode_with(ChunkDecoder())

    def data(self, chunk: bytes, ended: bool) -> None:
        if self._is_done:
            return
        self._quiet_rounds = 0
        try:
            self._receiver.feed(chunk)
            if ended:
                self._receiver.check_complete()
        except DecodeError as error:
            self._refuse(400, f"failed to decode raft message ({error})")
        except OSError as error:
            self._refuse(500, f"failed to save KV snapshot ({error})")
        else:
            self._exchange.set_read_paused(not ended and not self._receiver.has_room)
            if ended:
                self._is_done = True
                self._round.cancel()
                self._task = asyncio.ensure_future(self._finish())

    def _written(self) -> None:
        """Handle a completed or failed disk write."""
        file = self._receiver.file
        if self._is_done or file is None:
            return
        if file.error is not None:
            self._refuse(500, f"failed to save KV snapshot ({file.error})")
        elif file.has_room:
            self._exchange.set_read_paused(False)

    def cancelled(self) -> None:
        self._round.cancel()
        if self._task is None:
            self._receiver.discard()
        # Otherwise it is complete, and is kept even if the sender never learns that.

    def _end_round(self) -> None:
        """Count a timer round without data. After `IDLE_ROUNDS` in a row, reject the snapshot."""
        if self._quiet_rounds == IDLE_ROUNDS:
            self._refuse(500, f"failed to save KV snapshot (no bytes for {self._idle_s_max:g} s)")
            return
        if self._receiver.has_room:  # else the sender is waiting for us
            self._quiet_rounds += 1
        self._round = self._loop.call_later(self._idle_s_max / IDLE_ROUNDS, self._end_round)

    def _refuse(self, status: int, text: str) -> None:
        self._is_done = True
        self._round.cancel()
        self._receiver.discard()
        self._log.warn("rejected a database snapshot", error=text)
        self._exchange.set_read_paused(False)
        self._exchange.respond(reject(status, text))

    async def _finish(self) -> None:
        try:
            self._exchange.respond(await self._receive(self._receiver))
        except Exception as error:
            self._log.error("failed to save a database snapshot", error=error)
            self._exchange.respond(reject(500, f"failed to save KV snapshot ({error})"))
        finally:
            self._receiver.discard()
