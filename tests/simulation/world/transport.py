"""asyncio's transport, on a simulated socket."""

import asyncio
from collections.abc import Iterable
from contextvars import copy_context
from math import inf

lazy from tests.simulation.world.loop import Loop
lazy from tests.simulation.world.tcp import Socket

HIGH_WATER_BYTES = 64 * 1024


class Transport(asyncio.Transport):
    def __init__(self, loop: Loop, socket: Socket, protocol: asyncio.Protocol) -> None:
        super().__init__({"peername": socket.peer.address})
        self.socket = socket
        self._loop, self._protocol, self._context = loop, protocol, copy_context()
        self._unsent = bytearray()
        self._high_bytes = min(HIGH_WATER_BYTES, socket.network.window_bytes)
        self.blocked_s = inf
        """Since when the socket has taken none of the unsent bytes."""
        self._is_write_paused = self._is_read_paused = self._is_read_due = False
        self._is_closing = self._is_ending = self._has_read_end = False
        socket.on_readable = self._read_soon
        socket.on_writable = lambda: loop.call_soon(self._write_unsent, context=self._context)
        protocol.connection_made(self)
        self._read_soon()

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    # Reading.

    def pause_reading(self) -> None:
        self._is_read_paused = True

    def resume_reading(self) -> None:
        if self._is_read_paused:
            self._is_read_paused = False
            self._read_soon()

    def _read_soon(self) -> None:
        socket = self.socket
        if not self._is_read_due and (socket.received or socket.has_ended or socket.error):
            self._is_read_due = True
            self._loop.call_soon(self._read, context=self._context)

    def _read(self) -> None:
        """Report one thing per iteration, as a selector does: the data, then its end."""
        socket, self._is_read_due = self.socket, False
        if self._is_read_paused or self._is_closing:
            return
        if socket.received:
            self._protocol.data_received(socket.read())
            self._read_soon()
        elif socket.has_ended and not self._has_read_end:
            self._has_read_end = True
            if not self._protocol.eof_received():
                self.close()
        elif socket.error is not None:
            self._end(socket.error)

    # Writing.

    def set_write_buffer_limits(self, high: int, low: None = None) -> None:
        self._high_bytes = high

    def get_write_buffer_size(self) -> int:
        return len(self._unsent)

    def write(self, data: bytes) -> None:
        if self._is_ending:
            raise RuntimeError("Cannot call write() after write_eof()")
        if self.socket.is_closed:
            return
        sent = 0 if self._unsent else self.socket.send(bytes(data))
        if sent < len(data):
            self._unsent += data[sent:]
            self.blocked_s = min(self.blocked_s, self.socket.network.kernel.now)
            if len(self._unsent) > self._high_bytes and not self._is_write_paused:
                self._is_write_paused = True
                self._protocol.pause_writing()

    def writelines(self, parts: Iterable[bytes]) -> None:
        self.write(b"".join(parts))

    def _write_unsent(self) -> None:
        socket = self.socket
        if socket.is_closed or not self._unsent:
            return
        if socket.error is not None:
            self._end(socket.error)
            return
        del self._unsent[: socket.send(bytes(self._unsent))]
        self.blocked_s = socket.network.kernel.now if self._unsent else inf
        if self._is_write_paused and len(self._unsent) <= self._high_bytes // 4:
            self._is_write_paused = False
            self._protocol.resume_writing()
        if self._is_closing and not self._unsent:
            self._end(None)
        elif self._is_ending and not self._unsent:
            socket.shutdown()

    # Closing.

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self._is_ending = True
        if not self._unsent:
            self.socket.shutdown()

    def is_closing(self) -> bool:
        return self._is_closing or self.socket.is_closed

    def close(self) -> None:
        self._is_closing = True
        if not self._unsent:
            self._end(None)

    def abort(self) -> None:
        self._end(None)

    def _end(self, error: OSError | None) -> None:
        self._is_closing = True
        if not self.socket.is_closed:
            self._unsent.clear()
            self.socket.close()
            self._loop.call_soon(self._protocol.connection_lost, error, context=self._context)
