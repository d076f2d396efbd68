"""TLS handshakes, on threads of their own.

A handshake is a millisecond of arithmetic and two waits for the client. The event loop gets a
client when it is known who that is, and has nothing to do with those who never tell.
"""

from __future__ import annotations

import asyncio
import selectors
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from threading import Thread
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kvorum.clock import monotonic_s
from kvorum.tls.names import is_address_of, names_to_look_up

if TYPE_CHECKING:
    from kvorum.tls.contexts import TlsServer
    from kvorum.tls.session import Session

HANDSHAKE_S_MAX: Final = 10.0
"""A client that has not ended its handshake by then is disconnected. Source: etcd 3.7."""
HANDSHAKE_THREADS: Final = 2
RECORD_HEAD_BYTES: Final = 5
RECORD_BYTES_MAX: Final = 16 * 1024
HANDSHAKE: Final = 0x16
"""The first byte of all that begins with TLS, and of nothing that begins with HTTP."""


class Secured(NamedTuple):
    """How connections to a port with TLS are begun."""

    server: TlsServer
    allows_plain: bool = False
    """Clients without TLS are served on the same port."""
    checks_address: bool = False
    """A client must come from where its certificate says."""
    refusal: str = "rejected connection on client endpoint"
    """What the log says of those that are not let in."""


class Handshake:
    """One client's. It is its thread's until that gives it back.

    Attributes:
        client: the socket, which does not block.
        address: where the client is.
        tls: what speaks with the client; None: it came without TLS, and has said nothing yet.
        unsent: what the socket has not taken.
        error: why the client is not let in; a ConnectionError: it has gone.
    """

    __slots__ = (
        "_early",
        "address",
        "client",
        "error",
        "over",
        "secured",
        "tls",
        "unsent",
        "until_s",
    )

    def __init__(
        self,
        client: socket.socket,
        address: Any,
        secured: Secured,
        over: Callable[[Handshake], None],
    ) -> None:
        self.client = client
        self.address = address
        self.secured = secured
        self.over = over
        self.until_s = monotonic_s() + HANDSHAKE_S_MAX
        self.tls: Session | None = None
        self.unsent = b""
        self.error: Exception | None = None
        self._early = b""

    def give_up(self) -> None:
        """End it, from any thread: its own will find that the client has gone."""
        with suppress(OSError):
            self.client.shutdown(socket.SHUT_RDWR)

    def advance(self) -> bool:
        """Go on, now that the client has sent something or takes more. Returns whether it is over.

        Raises:
            BlockingIOError: there is nothing to go on with.
            Exception: the client is not let in.
        """
        if self.unsent:
            self._send()
            return False
        if self.secured.allows_plain and self.tls is None and not self._early:
            first = self.client.recv(1, socket.MSG_PEEK)
            if first and first[0] != HANDSHAKE:
                return True
        data = self.client.recv(RECORD_BYTES_MAX)
        if not data:
            raise ConnectionResetError
        if self.tls is None:
            data = self._early = self._early + data
            if data[0] != HANDSHAKE:
                raise PermissionError("tls: first record does not look like a TLS handshake")
            # OpenSSL holds 50 kB for a handshake: only for those who have said all of their first
            # word.
            if len(data) < _first_record_bytes(data):
                return False
            self._early = b""
            self.tls = self.secured.server.session()
        try:
            return self.tls.handshake(data)
        finally:
            self.unsent = self.tls.take_output()
            self._send()  # also when it fails: the client is told why

    def _send(self) -> None:
        if self.unsent:
            with suppress(BlockingIOError):
                self.unsent = self.unsent[self.client.send(self.unsent) :]

    async def check_address(self) -> None:
        """Raises PermissionError: the client comes from elsewhere than its certificate says."""
        if self.tls is None or not isinstance(self.address, tuple):
            return  # to a Unix socket nobody comes from elsewhere
        address = self.address[0]
        names = names_to_look_up(self.tls.holder, address)
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(HANDSHAKE_S_MAX):
            if names and not await loop.run_in_executor(None, is_address_of, address, names):
                known = " ".join(f'"{name}"' for name in names)
                raise PermissionError(f'tls: "{address}" does not match any of DNSNames [{known}]')


class Handshakes:
    """One thread, and the handshakes that it does. `begin` and `stop` are for the event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._selector = selectors.DefaultSelector()
        self._bell, self._ringer = socket.socketpair()
        self._selector.register(self._bell, selectors.EVENT_READ)
        self._new: deque[Handshake] = deque()
        self._open: dict[Handshake, None] = {}
        """The oldest first: all have the same time."""
        self._is_stopping = False
        Thread(target=self._run, name="tls-handshakes", daemon=True).start()

    def begin(self, handshake: Handshake) -> None:
        """`handshake.over` is called on the event loop, however it ends."""
        self._new.append(handshake)
        if len(self._new) == 1:
            self._ringer.send(b"\0")

    def stop(self) -> None:
        """End the thread, and what it has not ended."""
        self._is_stopping = True
        self._ringer.close()

    def _run(self) -> None:
        while not self._is_stopping:
            wait_s = None
            if self._open:
                wait_s = max(0.0, next(iter(self._open)).until_s - monotonic_s())
            for key, _ in self._selector.select(wait_s):
                if key.data is None:
                    self._take()
                else:
                    self._advance(key.data)
            while self._open and (late := next(iter(self._open))).until_s <= monotonic_s():
                self._end(late, TimeoutError())
        for handshake in (*self._open, *self._new):
            handshake.client.close()
        self._selector.close()
        self._bell.close()

    def _take(self) -> None:
        self._bell.recv(1)
        while self._new:
            handshake = self._new.popleft()
            self._open[handshake] = None
            try:
                self._selector.register(handshake.client, selectors.EVENT_READ, handshake)
            except OSError as error:  # the system has no memory for one more
                self._end(handshake, error)

    def _advance(self, handshake: Handshake) -> None:
        was_stuck = bool(handshake.unsent)
        try:
            if handshake.advance():
                self._end(handshake, None)
                return
        except BlockingIOError:
            pass
        except Exception as error:  # whatever it is, nobody gets in by it
            self._end(handshake, error)
            return
        if was_stuck != bool(handshake.unsent):
            events = selectors.EVENT_WRITE if handshake.unsent else selectors.EVENT_READ
            self._selector.modify(handshake.client, events, handshake)

    def _end(self, handshake: Handshake, error: Exception | None) -> None:
        del self._open[handshake]
        with suppress(KeyError):  # it never was there
            self._selector.unregister(handshake.client)
        # With its traceback it would know the handshake, and keep 50 kB in memory for long.
        if error is not None:
            error.__traceback__ = error.__context__ = None
        handshake.error = error
        try:
            self._loop.call_soon_threadsafe(handshake.over, handshake)
        except RuntimeError:  # the loop has ended before us
            handshake.client.close()


def _first_record_bytes(data: bytes) -> int:
    """The size of what begins with `data`; as much of it as tells that, if there is less."""
    if len(data) < RECORD_HEAD_BYTES:
        return RECORD_HEAD_BYTES
    return RECORD_HEAD_BYTES + min(int.from_bytes(data[3:5]), RECORD_BYTES_MAX)


def refusal_text(error: Exception) -> str:
    """Why a client was not let in; of the usual reasons as Go words them."""
    return "i/o timeout" if isinstance(error, TimeoutError) else str(error)
