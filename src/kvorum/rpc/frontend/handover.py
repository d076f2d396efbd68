"""The control socket between a frontend worker and the member, and connection handover.

Each message is a datagram on a private socket pair. For traffic other than simple unary calls, the
worker passes a socket with the message; the member's `Listener` serves it as a client connection.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Mapping
from struct import Struct
from typing import Any, Final, NamedTuple

from kvorum.logs.logger import Event, Level
from kvorum.tls.connection import COMMON_NAME, SSL_OBJECT

MESSAGE_BYTES_MAX: Final = 64 * 1024
HELLO, ALIVE, TAKE, LOG = b"h", b"a", b"t", b"l"
"""From the worker: request the `Setup` and ports; heartbeat reply; connection; log event."""
BEAT, STOP = b"b", b"s"
"""Message types from the member: heartbeat, answered by `ALIVE`; graceful stop."""
PORTS_MAX: Final = 253
"""File descriptors that one message can carry. Source: unix(7), SCM_MAX_FD."""
USAGE: Final = Struct("<dd")
"""Payload of `ALIVE`: the worker's CPU time in seconds, and its resident bytes."""
BEAT_S: Final = 0.5
"""Heartbeat interval."""


class ClientOrigin(NamedTuple):
    """A client's address and TLS identity, as its transport reports them."""

    peername: tuple[str, int] | None
    common_name: str
    is_secure: bool

    def hand_over(self, control: socket.socket, connection: socket.socket) -> None:
        """Pass one end of a socket pair to the member."""
        socket.send_fds(control, [TAKE + json.dumps(self).encode()], [connection.fileno()])
        connection.close()

    @classmethod
    def decode(cls, data: bytes) -> ClientOrigin:
        peername, common_name, is_secure = json.loads(data)
        return cls(peername and tuple(peername), common_name, is_secure)

    def extra_info(self) -> Mapping[str, Any]:
        return {
            "peername": self.peername,
            COMMON_NAME: self.common_name,
            SSL_OBJECT: True if self.is_secure else None,
        }


def encode_event(event: Event) -> bytes:
    """Encode a log event for the member; return empty if it is too large."""
    text = json.dumps(event, default=str).encode()
    return LOG + text if len(text) < MESSAGE_BYTES_MAX else b""


def decode_event(data: bytes) -> Event:
    level, *rest = json.loads(data)
    return Event(Level(level), *rest)
