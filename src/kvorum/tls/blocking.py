"""A TLS client on a blocking socket."""

import io
import socket
from contextlib import suppress
from typing import Any, Final, Protocol

from kvorum.network.dialing import dial_blocking

RECORD_BYTES_MAX: Final = 16 * 1024


class Session(Protocol):
    """The methods of `session.Session` that a socket needs."""

    def handshake(self, data: bytes) -> bool: ...
    def take_output(self) -> bytes: ...
    def encrypt(self, data: bytes) -> bytes: ...
    def decrypt(self, data: bytes) -> tuple[bytes, bool]: ...


class TlsSocket:
    """The part of the socket interface that `http.client` needs. The constructor handshakes.

    Raises:
        OSError
    """

    def __init__(self, plain: socket.socket, session: Session) -> None:
        self._plain = plain
        self._session = session
        data = b""
        while not self._advance(data):
            if not (data := plain.recv(RECORD_BYTES_MAX)):
                raise ConnectionResetError("EOF")

    def _advance(self, data: bytes) -> bool:
        try:
            return self._session.handshake(data)  # whether it is complete
        finally:
            with suppress(ConnectionError):  # the next read reports the cause
                self._plain.sendall(self._session.take_output())

    def sendall(self, data: bytes) -> None:
        if data:
            self._plain.sendall(self._session.encrypt(data))

    def makefile(self, _mode: str) -> io.BufferedReader:
        """Return a reader, which keeps the connection open until it is closed too."""
        return io.BufferedReader(_Reader(self._plain.makefile("rb", buffering=0), self._session))

    def close(self) -> None:
        self._plain.close()


class _Reader(io.RawIOBase):
    def __init__(self, records: socket.SocketIO, session: Session) -> None:
        self._records = records
        self._session = session
        self._plaintext, self._is_over = session.decrypt(b"")  # what came with the handshake

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not (self._plaintext or self._is_over):
            data = self._records.read(RECORD_BYTES_MAX)
            self._plaintext, self._is_over = self._session.decrypt(data) if data else (b"", True)
        taken, self._plaintext = self._plaintext[: len(buffer)], self._plaintext[len(buffer) :]
        buffer[: len(taken)] = taken
        return len(taken)

    def close(self) -> None:
        self._records.close()
        super().close()


def check_handshake(address: tuple[str, int], session: Session, timeout_s: float) -> None:
    """Connect, complete a handshake and disconnect.

    Raises:
        OSError
    """
    with dial_blocking(address, timeout_s) as plain:
        TlsSocket(plain, session)
