"""The wire format of unary calls between a frontend worker and the member.

Each direction is a sequence of records: a fixed-size header, then `size` bytes. The records of one
event loop iteration leave in one write.

What a connection's calls share (client and headers) is a `Kind`, sent once with `DEFINE`.
"""

from __future__ import annotations

import asyncio
import json
from struct import Struct
from typing import Final, NamedTuple, cast

from kvorum.http2.headers import DecodedHeaders
from kvorum.rpc.listener import JOINED_BYTES_MAX

REQUEST: Final = Struct("<III")
"""Request header: size, call number, kind."""
CANCEL, EXPIRE, DEFINE, FORGET = 0, 1, 2, 3
"""Control records: cancel a call, expire a call, define a numbered kind, forget a kind."""
FIRST_KIND: Final = 16
FAST_PUT, FAST_GET = 1 << 31, 1 << 30
"""Flags in the kind of a request that `proto.fast_path` can parse.

Those of one event loop iteration are served as a batch.
"""

PUT_PATH: Final = b"/etcdserverpb.KV/Put"
GET_PATH: Final = b"/etcdserverpb.KV/Range"

RESPONSE: Final = Struct("<III")
"""Response header: size, call number, status. The payload is the response or the error text."""
RETRY_AS_STREAM: Final = 0xFFFF
"""Status: the response is too large for a record, so resend the call as a stream."""

UNSENT_BYTES_MAX: Final = 64 * 1024 * 1024
"""Write buffer limit of the link.

Above it the member stops reading the worker's calls, and the worker rejects those of its clients.
The worker keeps reading responses, or the two would deadlock.
"""


class Kind(NamedTuple):
    """The client and headers that calls share."""

    remote: str
    common_name: bytes
    headers: DecodedHeaders

    def encode(self) -> bytes:
        fields = [[name.decode("latin-1"), value.decode("latin-1")] for name, value in self.headers]
        return json.dumps([self.remote, self.common_name.decode(), fields]).encode()

    @classmethod
    def decode(cls, data: bytes) -> Kind:
        remote, common_name, fields = json.loads(data)
        headers = DecodedHeaders(
            (name.encode("latin-1"), value.encode("latin-1")) for name, value in fields
        )
        headers.parsed = None
        return cls(remote, common_name.encode(), headers)


class Link(asyncio.Protocol):
    """One end of the socket between a frontend worker and the member."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._output: list[bytes] = []
        self._chunks: list[bytes] = []
        self._missing_bytes = 0
        """Bytes missing from a partial record, whose chunks are joined only once."""
        self.unsent_bytes = 0
        """Bytes of large responses queued in this event loop iteration."""
        self._transport: asyncio.Transport | None = None
        self.is_write_paused = False
        """Writing is paused: the other process does not read."""

    def send(self, head: bytes, data: bytes = b"") -> None:
        """Queue a record for the end of this event loop iteration."""
        if not self._output:
            self._loop.call_soon(self._flush)
        self._output += (head, data)

    def take(self, data: bytes) -> int:
        """Handle the complete records at the start of `data`. Return the offset of the rest."""
        raise NotImplementedError

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def _flush(self) -> None:
        output, self._output = self._output, []
        size, self.unsent_bytes = self.unsent_bytes, 0
        if self._transport is not None and not self._transport.is_closing():
            if size > JOINED_BYTES_MAX:
                self._transport.writelines(output)
            else:
                self._transport.write(b"".join(output))

    # asyncio.Protocol callbacks.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=UNSENT_BYTES_MAX)

    def data_received(self, data: bytes) -> None:
        self._chunks.append(data)
        self._missing_bytes -= len(data)
        if self._missing_bytes > 0:
            return
        data = b"".join(self._chunks)
        rest = data[self.take(data) :]
        self._chunks = [rest] if rest else []
        # `RESPONSE` has the same layout
        size = REQUEST.unpack_from(rest)[0] if len(rest) >= REQUEST.size else 0
        self._missing_bytes = REQUEST.size + size - len(rest)

    def pause_writing(self) -> None:
        self.is_write_paused = True

    def resume_writing(self) -> None:
        self.is_write_paused = False
