"""The proxy's Watch service, for one client stream. `watch_broadcast` defines feed and receiver."""

from typing import Final

from kvorum.errors import TooManyRequestsError, WireError
from kvorum.mvcc.watch.response import canceled, id_field, refused
from kvorum.mvcc.watch.stream import DUPLICATE_ID_REASON
from kvorum.proto.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from kvorum.proxy.watch_broadcast import Feeds, Receiver, Topic
from kvorum.rpc.grpc.calls import Call
from kvorum.rpc.grpc.frames import frame

WATCHES_MAX: Final = 100_000
"""The maximum number of watches per stream."""
FOR_ALL: Final = -1  # the watch ID of a progress response for the whole stream


class Watches:
    """The handler of one Watch stream, and a `WatchClient` of the feeds."""

    __slots__ = ("_call", "_feeds", "_next_id", "_paused", "_progress", "_receivers")

    def __init__(self, feeds: Feeds, call: Call) -> None:
        self._feeds = feeds
        self._call = call
        self._receivers: dict[int, Receiver] = {}
        self._paused: list[Receiver] = []
        """Receivers that resume when the client's connection is writable again."""
        self._progress: dict[int, int] | None = None
        """The revisions reported for a pending progress request, by watch ID; otherwise None."""
        self._next_id = 0
        call.on_writable(self._writable)
        call.start()

    # Client requests

    def message(self, request: WatchRequest) -> None:
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            self._create(request.create_request)
        elif kind == "cancel_request":
            receiver = self._receivers.pop(request.cancel_request.watch_id, None)
            if receiver is not None:
                self._leave(receiver)
                self._call.send(frame(canceled(self._header(), id_field(receiver.watch_id))))
        elif kind == "progress_request":
            self._request_progress()

    def half_closed(self) -> None:
        """Keep the stream open: the client still receives events."""

    def closed(self) -> None:
        for receiver in self._receivers.values():
            self._leave(receiver)
        self._receivers.clear()

    def _create(self, request: WatchCreateRequest) -> None:
        watch_id = request.watch_id or self._free_id()  # 0 asks the server to choose
        if watch_id in self._receivers or len(self._receivers) >= WATCHES_MAX:
            is_taken = watch_id in self._receivers
            reason = DUPLICATE_ID_REASON if is_taken else TooManyRequestsError.text
            self._call.send(frame(refused(self._header(), reason)))
            return
        topic = Topic(
            request.key or b"\0", request.range_end, request.prev_kv, tuple(request.filters)
        )
        receiver = self._receivers[watch_id] = Receiver(
            self,
            watch_id,
            topic,
            request.start_revision,
            wants_progress=request.progress_notify,
            takes_fragments=request.fragment,
        )
        self._feeds.begin(receiver)

    def _request_progress(self) -> None:
        self._progress = {}
        self._feeds.request_progress()

    def _free_id(self) -> int:
        while self._next_id in self._receivers:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _header(self) -> bytes:
        """Encode a response that has only the header. Further fields are appended to it."""
        return WatchResponse(header=self._feeds.header).SerializeToString()

    def _leave(self, receiver: Receiver) -> None:
        self._feeds.leave(receiver)
        if receiver in self._paused:
            self._paused.remove(receiver)

    # Called by the feeds

    def send(self, receiver: Receiver, *messages: bytes) -> None:
        if not self._call.send(b"".join(map(frame, messages))):  # the client is slow
            self._feeds.leave(receiver)
            self._paused.append(receiver)

    def _writable(self) -> None:
        paused, self._paused = self._paused, []
        for receiver in paused:
            self._feeds.begin(receiver)

    def on_progress(self, receiver: Receiver, response: WatchResponse) -> None:
        """Send a progress response once all of the stream's watches have reported."""
        if self._progress is None or receiver.is_beyond(response.header.revision):
            return
        self._progress[receiver.watch_id] = response.header.revision
        if self._progress.keys() >= self._receivers.keys():
            reply = WatchResponse(header=response.header, watch_id=FOR_ALL)
            reply.header.revision = revision = min(self._progress.values())
            if any(other.is_beyond(revision) for other in self._receivers.values()):
                self._request_progress()  # a feed that reported earlier has sent events since
                return
            self._progress = None
            self._call.send(frame(reply.SerializeToString()))

    def on_cancelled(self, receiver: Receiver, response: WatchResponse) -> None:
        del self._receivers[receiver.watch_id]
        reply = WatchResponse()
        reply.CopyFrom(response)
        if receiver.is_created or reply.watch_id >= 0:  # the rejection of a new watch keeps -1
            # Stock 3.5 returns the upstream ID, which may collide with another of the client's.
            reply.watch_id = receiver.watch_id
        self._call.send(frame(reply.SerializeToString()))

    def fail(self, error: WireError) -> None:
        self._call.finish(error)
