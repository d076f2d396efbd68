"""What a front and its member say to each other about unary calls.

Each way is a row of records: a head of fixed size, then `size` bytes. Those that come up in one
turn of the loop leave in one write.

What calls of a connection have in common (its client, the headers) is said once, by `DEFINE`.
"""

from __future__ import annotations

import asyncio
import json
from struct import Struct
from typing import Final, NamedTuple, cast

from kvorum.rpc.http2.headers import DecodedHeaders
from kvorum.rpc.listener import JOINED_BYTES_MAX

ASK: Final = Struct("<III")
"""To the member: size, number of the call, kind."""
CANCEL, EXPIRE, DEFINE, FORGET = 0, 1, 2, 3
"""Kinds that are no request: nobody waits for the call; the bytes are the kind that has this
number from now on; that kind is not used any more."""
FIRST_KIND: Final = 16
PLAIN_PUT, PLAIN_GET = 1 << 31, 1 << 30
"""One of them is set in the kind of a request that `proto.fast_path` reads: those of one turn are
answered together."""

PUT_PATH: Final = b"/etcdserverpb.KV/Put"
GET_PATH: Final = b"/etcdserverpb.KV/Range"

ANSWER: Final = Struct("<III")
"""To the front: size, number of the call, status. The bytes are the response, or an error's text"""
ASK_AS_STREAM: Final = 0xFFFF
"""A status: the answer is too long for a record, ask for it on a stream."""

UNSENT_BYTES_MAX: Final = 64 * 1024 * 1024
"""What may wait for the other process to read. Above it the member takes no more calls of
the front, and the front refuses those of its clients. It goes on to read answers, or both would
wait for each other."""


class Kind(NamedTuple):
    """What calls have in common."""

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
        headers.reading = None
        return cls(remote, common_name.encode(), headers)


class Link(asyncio.Protocol):
    """One end of the socket between the two."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._output: list[bytes] = []
        self._pieces: list[bytes] = []
        self._missing_bytes = 0
        """Of a record whose first pieces have come. They are put together once."""
        self.unsent_bytes = 0
        """Of long answers, in this turn."""
        self._transport: asyncio.Transport | None = None
        self.is_stuck = False
        """The other process does not read what was sent."""

    def send(self, head: bytes, data: bytes = b"") -> None:
        """Send a record at the end of this turn of the loop."""
        if not self._output:
            self._loop.call_soon(self._flush)
        self._output += (head, data)

    def take(self, data: bytes) -> int:
        """Handle the whole records at the beginning of `data`. Returns where the rest begins."""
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

    # What the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=UNSENT_BYTES_MAX)

    def data_received(self, data: bytes) -> None:
        self._pieces.append(data)
        self._missing_bytes -= len(data)
        if self._missing_bytes > 0:
            return
        data = b"".join(self._pieces)
        rest = data[self.take(data) :]
        self._pieces = [rest] if rest else []
        size = ASK.unpack_from(rest)[0] if len(rest) >= ASK.size else 0  # `ANSWER` is alike
        self._missing_bytes = ASK.size + size - len(rest)

    def pause_writing(self) -> None:
        self.is_stuck = True

    def resume_writing(self) -> None:
        self.is_stuck = False
