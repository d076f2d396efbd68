"""How a front hands the member a connection of its own for what is no plain call.

Each message is a datagram on a socket that the two alone have. One that hands over a connection has
its socket with it; the member's `Listener` then serves that as if the client had come to it.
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
"""How a front's messages begin: it wants its `Setup` and the ports; it accepts clients; here is a
connection; write this line into the log."""
BEAT, STOP = b"b", b"s"
"""From the member: say `ALIVE` again; stop in order."""
PORTS_MAX: Final = 253
"""Sockets that one message can have with it. Source: unix(7), SCM_MAX_FD."""
USAGE: Final = Struct("<dd")
"""Behind `ALIVE`: the front's processor time in seconds, and its resident bytes."""
BEAT_S: Final = 0.5
"""Time between two of `BEAT`."""


class Came(NamedTuple):
    """Where a client came from, as the transport of its connection tells it."""

    peername: tuple[str, int] | None
    common_name: str
    is_secure: bool

    def hand_over(self, control: socket.socket, connection: socket.socket) -> None:
        """Give the member one end of a connection."""
        socket.send_fds(control, [TAKE + json.dumps(self).encode()], [connection.fileno()])
        connection.close()

    @classmethod
    def decode(cls, data: bytes) -> Came:
        peername, common_name, is_secure = json.loads(data)
        return cls(peername and tuple(peername), common_name, is_secure)

    def extra_info(self) -> Mapping[str, Any]:
        return {
            "peername": self.peername,
            COMMON_NAME: self.common_name,
            SSL_OBJECT: True if self.is_secure else None,
        }


def encode_event(event: Event) -> bytes:
    """A line for the member's log."""
    text = json.dumps(event, default=str).encode()
    return LOG + text if len(text) < MESSAGE_BYTES_MAX else b""


def decode_event(data: bytes) -> Event:
    level, *rest = json.loads(data)
    return Event(Level(level), *rest)
