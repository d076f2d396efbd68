"""TCP as the kernel of a host provides it: sockets, which outlive their process but not the power.

Bytes arrive in order, in segments of any size. A sender may be `window_bytes` ahead of the reader.
A lost segment holds up all later ones until it is retransmitted. Acknowledgments cost no event:
only a sender that has filled the window waits for a segment that opens it again.
"""

import asyncio
import errno
import os
import socket
from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from math import inf

from kvorum.rpc.listener import SOCKET_OPTIONS
from tests.simulation.situations import situation
from tests.simulation.world.network import Host, Network

RETRANSMIT_S = 0.2
RETRANSMIT_S_MAX = 1.0
"""Linux goes on doubling. A link would then be silent for as long again as it was cut."""
SYN_RETRY_S = 1.0

_USER_TIMEOUT = socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT
_KEEP_IDLE = socket.IPPROTO_TCP, socket.TCP_KEEPIDLE
_KEEP_INTERVAL = socket.IPPROTO_TCP, socket.TCP_KEEPINTVL
_KEEP_COUNT = socket.IPPROTO_TCP, socket.TCP_KEEPCNT
_ESTABLISHED, _CLOSE_WAIT = b"\x01", b"\x08"

WINDOW_FULL = situation("a TCP window is full")
TIMED_OUT = situation("a TCP connection times out")


class Flag(Enum):
    FIN = auto()
    RESET = auto()
    WINDOW = auto()


def _nothing() -> None:
    """Do nothing."""


class _Descriptor:
    family = socket.AF_INET

    def __init__(self, network: Network, address: tuple[str, int]) -> None:
        self.network = network
        self.address = address
        self.options: dict[tuple[int, int], int] = {}
        self.on_readable: Callable[[], object] = _nothing

    def setsockopt(self, level: int, name: int, value: int) -> None:
        self.options[level, name] = value

    def setblocking(self, _: bool) -> None:
        """Do nothing: it never blocks."""

    def getsockname(self) -> tuple[str, int]:
        return self.address


class Socket(_Descriptor):
    """One end of a connection.

    Attributes:
        received: what has arrived, and has not been read.
        has_ended: the other end has sent all its data.
        error: why the connection broke.
    """

    def __init__(self, network: Network, process: object, address: tuple[str, int]) -> None:
        super().__init__(network, address)
        self.process = process
        self.host: Host = process.host
        self.peer: Socket
        self.received: list[bytes] = []
        self.has_ended = self.is_closed = False
        self.error: OSError | None = None
        self.on_writable: Callable[[], object] = _nothing
        self._kernel = network.kernel
        self._room_bytes = self._window_bytes = network.window_bytes
        self._is_blocked = self._has_sent_end = self._has_sent_reset = False
        self._arrival_s = 0.0
        """Of the last segment that it has sent."""
        self._lost: list[bytes | Flag] = []
        """A segment that awaits its retransmission, and those behind it."""
        network.sockets[self] = None
        process.resources[self] = self.close

    @property
    def is_drained(self) -> bool:
        """Whether the other end has read all that was sent."""
        return self._room_bytes == self._window_bytes

    @property
    def is_readable(self) -> bool:
        return bool(self.received or self.has_ended or self.error)

    # System calls.

    def send(self, data: bytes) -> int:
        """Return how many bytes the window had room for. If not all, `on_writable` follows."""
        if self.error is not None:
            return len(data)  # the reader is about to get it
        if len(data) > self._room_bytes:
            data, self._is_blocked = data[: self._room_bytes], True
            self._kernel.reach(WINDOW_FULL)
        size, rng = len(data), self.network.rng
        self._room_bytes -= size
        while len(data) > 1 and rng.random() < self.network.splitting:
            at = rng.randrange(1, len(data))
            self._transmit(data[:at])
            data = data[at:]
        if data:
            self._transmit(data)
        return size

    def read(self) -> bytes:
        data, peer = b"".join(self.received), self.peer
        self.received.clear()
        peer._room_bytes += len(data)
        if peer._is_blocked:
            peer._is_blocked = False
            self._transmit(Flag.WINDOW)
        return data

    def recv(self, size: int, flags: int) -> bytes:
        assert flags == socket.MSG_PEEK
        if not self.is_readable:
            raise BlockingIOError
        return b"".join(self.received)[:size]

    def getsockopt(self, level: int, name: int, size: int) -> bytes:
        assert (level, name, size) == (socket.IPPROTO_TCP, socket.TCP_INFO, 1)
        return _CLOSE_WAIT if self.has_ended or self.error else _ESTABLISHED

    def shutdown(self) -> None:
        if not self._has_sent_end and self.error is None:
            self._has_sent_end = True
            self._transmit(Flag.FIN)

    def close(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        self.on_readable = self.on_writable = _nothing
        del self.network.sockets[self]
        self.process.resources.pop(self, None)
        if not self.host.is_powered:
            self._vanish()
        elif self.received:
            self._reset()
        else:
            self.shutdown()

    # Faults.

    def break_off(self, number: int = errno.ECONNRESET) -> None:
        """Fail without a word to the other end, which learns of it when it sends or probes."""
        if self.error is None and not self.is_closed:
            self._fail(number)
            self._vanish()

    def _fail(self, number: int) -> None:
        self.error = OSError(number, os.strerror(number))
        self._lost.clear()
        self.on_readable()
        self.on_writable()

    def _vanish(self) -> None:
        self._lost.clear()
        options = self.peer.options
        if idle_s := options.get(_KEEP_IDLE):
            self._kernel.after(idle_s, self._reset)
            probing_s = options[_KEEP_INTERVAL] * options.get(_KEEP_COUNT, 9)
            self._kernel.after(idle_s + probing_s, self.peer.break_off, errno.ETIMEDOUT)

    def _reset(self) -> None:
        if not self._has_sent_reset:
            self._has_sent_reset = True
            self._transmit(Flag.RESET)

    # Segments.

    def _transmit(self, segment: bytes | Flag) -> None:
        if self._lost:
            self._lost.append(segment)
        elif (delay_s := self.network.transit_s(self.host, self.peer.host)) is not None:
            self._carry(segment, delay_s)
        else:
            self._lost = [segment]
            self._kernel.after(RETRANSMIT_S, self._retransmit, self._lost, self._kernel.now)

    def _retransmit(self, lost: list[bytes | Flag], since_s: float) -> None:
        if not lost or (self.is_closed and self.peer.is_closed):
            return
        waited_s = self._kernel.now - since_s
        if (delay_s := self.network.transit_s(self.host, self.peer.host)) is not None:
            self._lost = []
            for segment in lost:
                self._carry(segment, delay_s)
        elif not self.is_closed and 1000 * waited_s >= (self.options.get(_USER_TIMEOUT) or inf):
            self._kernel.reach(TIMED_OUT)
            self.break_off(errno.ETIMEDOUT)
        else:
            pause_s = min(waited_s + RETRANSMIT_S, RETRANSMIT_S_MAX)
            self._kernel.after(pause_s, self._retransmit, lost, since_s)

    def _carry(self, segment: bytes | Flag, delay_s: float) -> None:
        now_s = self._kernel.now
        self._arrival_s = max(now_s + delay_s, self._arrival_s + 1e-7)
        self._kernel.after(self._arrival_s - now_s, self.peer._arrive, segment)

    def _arrive(self, segment: bytes | Flag) -> None:
        if self.is_closed or self.error is not None:
            if type(segment) is bytes:
                self._reset()
        elif type(segment) is bytes:
            self.received.append(segment)
            self.on_readable()
        elif segment is Flag.WINDOW:
            self.on_writable()
        elif segment is Flag.FIN:
            self.has_ended = True
            self.on_readable()
        else:
            self._fail(errno.ECONNRESET)


class ListeningSocket(_Descriptor):
    """Replaces `rpc.listener.bind`. Connections queue up in it until they are accepted."""

    def __init__(self, network: Network, host: str, port: int, **_: object) -> None:
        super().__init__(network, (host, port))
        assert self.address not in network.listeners
        self.options.update(SOCKET_OPTIONS)
        self.process = network.kernel.thread.process
        self.backlog: deque[Socket] = deque()
        network.listeners[self.address] = self
        self.process.resources[self] = self.close

    @property
    def is_readable(self) -> bool:
        return bool(self.backlog)

    def accept(self) -> tuple[Socket, tuple[str, int]]:
        if not self.backlog:
            raise BlockingIOError
        accepted = self.backlog.popleft()
        return accepted, accepted.peer.address

    def close(self) -> None:
        if self.network.listeners.get(self.address) is self:
            del self.network.listeners[self.address]
            self.process.resources.pop(self, None)
        while self.backlog:
            self.backlog.popleft().close()


async def dial(network: Network, address: str, port: int, _: str = "") -> Socket:
    """Replace `dialing.dial_tcp`. Without an answer it tries until it is cancelled."""
    process, target = network.kernel.thread.process, network.hosts.get(address)
    while True:
        there_s = target and network.transit_s(process.host, target)
        back_s = there_s and network.transit_s(target, process.host)
        await asyncio.sleep(there_s + back_s if back_s else SYN_RETRY_S)
        if back_s and target.is_powered:
            break
    if (listener := network.listeners.get((address, port))) is None:
        raise OSError(f"dial tcp {address}:{port}: connect: connection refused")
    own = Socket(network, process, (process.name, network.next_port()))
    other = Socket(network, listener.process, listener.address)
    own.peer, other.peer = other, own
    other.options.update(listener.options)
    listener.backlog.append(other)
    listener.on_readable()
    return own
