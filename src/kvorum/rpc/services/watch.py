"""etcdserverpb.Watch: connects a gRPC stream to a watch stream of `mvcc.watch.hub`.

Nothing is queued here. A response is framed and passed to the HTTP/2 stream, which buffers at most
`Limits.stream_buffer_bytes` for a slow client. Above that the hub pauses the stream: its watchers
become unsynced, and catch up from history when the client reads again.
"""

from collections.abc import Sequence

from kvorum.errors import WireError
from kvorum.proto.rpc_pb2 import WatchRequest
from kvorum.rpc.grpc.calls import Call
from kvorum.rpc.grpc.routing import StreamMethods
from kvorum.rpc.services.watch_batches import Batcher
from kvorum.server.interfaces.clients import WatchServer


class Watching:
    """One Watch call: the handler of its messages, and the `WatchSink` of its responses."""

    __slots__ = ("_batcher", "_call", "_send", "_stream")

    def __init__(self, server: WatchServer, call: Call, batcher: Batcher) -> None:
        self._batcher, self._call = batcher, call
        self._send = batcher.sender(call)
        self._stream = server.new_watch_stream(self)
        call.on_writable(self._stream.writable)
        call.start()

    def send(self, message: bytes) -> bool:
        """Send with gRPC's prefix (uncompressed, length). False asks the hub to pause."""
        return self._send(b"\0" + len(message).to_bytes(4, "big") + message)

    def send_parts(self, parts: Sequence[bytes | memoryview]) -> bool:
        return self._batcher.send_parts(self._call, parts)

    def fail(self, error: WireError) -> None:
        self._call.finish(error)

    def message(self, request: WatchRequest) -> None:
        self._stream.handle(request)

    def half_closed(self) -> None:
        """Keep the stream open: the client still reads responses."""

    def closed(self) -> None:
        self._stream.close()


def streams(server: WatchServer, batcher: Batcher) -> StreamMethods:
    return {"/etcdserverpb.Watch/Watch": (WatchRequest, lambda c: Watching(server, c, batcher))}
