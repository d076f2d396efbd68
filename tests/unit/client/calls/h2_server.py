"""A gRPC echo server on the `h2` library, which checks the client's HTTP/2 independently."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes, Settings

from kvorum.client.calls.methods import Method
from kvorum.proto.rpc_pb2 import PutRequest
from tests.support.seeds import SEED

ECHO = Method("/test.Echo/Echo", PutRequest, PutRequest)
HEADERS = [(":status", "200"), ("content-type", "application/grpc")]


@dataclass
class EchoServer:
    """Returns the bytes of each request, in frames of random sizes with random padding.

    `intercept` sees each new stream first, and returns True if it has dealt with it.
    """

    rng: random.Random = field(default_factory=lambda: random.Random(SEED))
    settings: dict[SettingCodes, int] = field(default_factory=dict)
    intercept: Callable[[Peer, int], bool] = lambda *_: False
    endpoint: str = ""
    peers: list[Peer] = field(default_factory=list)
    requests: list[dict[bytes, bytes]] = field(default_factory=list)
    violations: list[Exception] = field(default_factory=list)

    @asynccontextmanager
    async def serving(self, **options: Any) -> AsyncIterator[EchoServer]:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(lambda: Peer(self), "127.0.0.1", 0, **options)
        self.endpoint = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        try:
            yield self
        finally:
            server.close()
            for peer in self.peers:
                peer.transport.abort()
            await asyncio.gather(*(peer.closed for peer in self.peers))
        assert not self.violations


def is_short(fields: list[tuple[bytes, bytes]]) -> bool:
    """Return whether to use Huffman coding, which takes the library quadratic time."""
    return all(len(value) < 1000 for _, value in fields)


class Peer(asyncio.Protocol):
    def __init__(self, server: EchoServer) -> None:
        self.server = server
        self.h2 = H2Connection(H2Configuration(client_side=False))
        self.h2.local_settings = Settings(client=False, initial_values=server.settings)
        encode = self.h2.encoder.encode
        self.h2.encoder.encode = lambda fields: encode(fields := list(fields), is_short(fields))
        self.unsent: dict[int, bytearray] = {}
        self.ended: set[int] = set()
        self.sent_bytes = self.pings = 0
        self.acks: list[bytes] = []
        self.is_silent = False
        self.closed = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self.server.peers.append(self)
        self.h2.initiate_connection()
        transport.write(self.h2.data_to_send())

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed.set_result(None)

    def data_received(self, data: bytes) -> None:
        if self.is_silent:
            return
        try:
            for event in self.h2.receive_data(data):
                self._handle(event)
            self._send()
        except Exception as error:
            self.server.violations.append(error)
            self.transport.abort()
        self.transport.write(self.h2.data_to_send())

    def _handle(self, event: Any) -> None:
        if isinstance(event, events.RequestReceived):
            self.server.requests.append(dict(event.headers))
            if not self.server.intercept(self, event.stream_id):
                self.unsent[event.stream_id] = bytearray()
        elif isinstance(event, events.DataReceived):
            self.unsent.get(event.stream_id, bytearray()).extend(event.data)
            self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, events.StreamEnded):
            self.ended.add(event.stream_id)
        elif isinstance(event, events.StreamReset):
            self.unsent.pop(event.stream_id, None)
        elif isinstance(event, events.PingReceived):
            self.pings += 1
        elif isinstance(event, events.PingAckReceived):
            self.acks.append(event.ping_data)

    def _send(self) -> None:
        rng = self.server.rng
        for stream_id, unsent in list(self.unsent.items()):
            if not self.h2.streams[stream_id].state_machine.headers_sent:
                filler = "x" * rng.choice((1, 1, 30_000))  # the long one needs CONTINUATION
                self.h2.send_headers(stream_id, [*HEADERS, ("filler", filler)])
            while unsent and (room := self.h2.local_flow_control_window(stream_id) - 256) > 0:
                size = min(room, rng.choice((3, 1000, 16_000, 16_000)))
                padding = rng.choice((None, None, 0, 255))
                self.h2.send_data(stream_id, bytes(unsent[:size]), pad_length=padding)
                self.sent_bytes += len(unsent[:size])
                del unsent[:size]
            if not unsent and stream_id in self.ended:
                self.h2.send_headers(stream_id, [("grpc-status", "0")], end_stream=True)
                del self.unsent[stream_id]
