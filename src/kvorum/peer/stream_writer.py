"""The stream writer: sends Raft messages on a stream that a peer has opened.

The messages of one Ready go out in one write: a system call costs more than any of them.
"""

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from kvorum.peer.options import PeerOptions
from kvorum.proto.raftpb import Message
from kvorum.rpc.http.exchange import Exchange

COLLECTED_BYTES_MAX: Final = 64 * 1024
"""Flush at this size, without waiting for `flush`."""


class Encoder(Protocol):
    """`MessageEncoder` or `MsgAppEncoder`."""

    def encode(self, message: Message) -> bytes: ...
    def heartbeat(self) -> bytes: ...


class StreamWriter:
    """Sends messages in one endless HTTP response.

    A stream that takes no byte for the write timeout is closed; a live peer opens another. A slow
    one stays, or a message that needs longer than that would never arrive.

    Args:
        exchange: the stream's request.
        encoder: matches the stream type and the peer's version.
        closed: called once, when the stream ends.
    """

    def __init__(
        self,
        exchange: Exchange,
        encoder: Encoder,
        options: PeerOptions,
        closed: Callable[[StreamWriter], None],
    ) -> None:
        self._exchange = exchange
        self._encoder = encoder
        self._options = options
        self._closed = closed
        self._loop = asyncio.get_running_loop()
        self._is_open = True
        self._sent_at = 0.0
        self._taken_bytes = 0
        """What the socket had taken at the last beat."""
        self._moved_at = self._loop.time()
        self._output: list[bytes] = []
        self._output_bytes = 0
        self.sent_bytes = 0
        exchange.disable_timeout()
        exchange.start(200, ())
        # Send one at once, so that the peer knows that the stream is up.
        self._send(encoder.heartbeat())
        self._timer = self._loop.call_later(options.link_heartbeat_s, self._beat)

    def send(self, message: Message) -> bool:
        """Buffer a message until `flush`. Returns False if it was dropped for lack of room."""
        if not self._is_open:
            return False
        if not self._exchange.has_room(self._options.limits.stream_bytes_max):
            return False
        data = self._encoder.encode(message)
        self._output.append(data)
        self._output_bytes += len(data)
        if self._output_bytes >= COLLECTED_BYTES_MAX:
            self.flush()
        return True

    def close(self) -> None:
        if self._is_open:
            self.flush()
            self._exchange.finish()
            self.lost()

    def lost(self) -> None:
        """Handle a broken stream. Idempotent."""
        if self._is_open:
            self._is_open = False
            self._output.clear()
            self._timer.cancel()
            self._closed(self)

    def flush(self) -> None:
        if self._output:
            data = b"".join(self._output)
            self._output.clear()
            self._output_bytes = 0
            self._send(data)

    def _send(self, data: bytes) -> None:
        self.sent_bytes += len(data)
        self._sent_at = self._loop.time()
        self._exchange.send(data)

    def _beat(self) -> None:
        """Abort the stream if it is stuck, and send a link heartbeat if it is idle."""
        now, unsent_bytes = self._loop.time(), self._exchange.unsent_bytes
        taken_before, self._taken_bytes = self._taken_bytes, self.sent_bytes - unsent_bytes
        if not unsent_bytes or self._taken_bytes > taken_before:
            self._moved_at = now
        elif now - self._moved_at > self._options.config.raft_write_timeout_s:
            self._exchange.abort()
            self.lost()
            return
        if now - self._sent_at >= self._options.link_heartbeat_s:
            self._send(self._encoder.heartbeat())
        self._timer = self._loop.call_later(self._options.link_heartbeat_s, self._beat)
