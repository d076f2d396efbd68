"""Watches of clients that watch the same: one watch at the member for all of them.

A *feed* is one watch at the member; its receivers are watches of clients. Each watch begins with a
feed of its own, so the member itself answers it, with the revision at which it begins. As soon as
the main feed of the same keys is not ahead of it any more, its receivers go over to that, and its
own ends. So it is with a watch that begins in the past, when it has caught up.

    the main feed has given everything below `next`; a receiver wants everything from `next` on
    feed.next <= receiver.next: the feed will give all that the receiver needs, and perhaps more,
    which the receiver leaves out

A response is encoded once, and the field with the client's id is put behind the others.

A client that does not read leaves its feed, and begins again where it stopped when it reads again.
So nothing is kept for it here.

Source: what is answered is etcd's; the idea of one watch for many is its grpc-proxy's.
"""

from __future__ import annotations

from typing import Final, NamedTuple, Protocol

from kvorum.client.background import spawn
from kvorum.client.options import WatchLimits
from kvorum.client.watch_stream import PROGRESS_FOR_ALL, WatchStream
from kvorum.client.watcher import Watcher
from kvorum.errors import WireError
from kvorum.mvcc.watch.response import id_field
from kvorum.proto.rpc_pb2 import ResponseHeader, WatchCreateRequest, WatchResponse
from kvorum.proxy.connections import Caller
from kvorum.proxy.namespace import Namespace

LIMITS: Final = WatchLimits(responses_max=100, events_size_bytes_max=16 * 1024 * 1024)
"""What waits in a feed for its turn on the event loop."""

FRAGMENT_BYTES_MAX: Final = 2 * 1024 * 1024
"""Of a part of a long response. Source: as a member with the default `--max-request-bytes`."""


class Topic(NamedTuple):
    """What watches have in common that can share a feed: the member gives them the same events."""

    key: bytes
    range_end: bytes
    prev_kv: bool
    filters: tuple[WatchCreateRequest.FilterType, ...]


class Figures:
    """Of all watches of a proxy."""

    def __init__(self) -> None:
        self.receivers = 0
        self.feeds = 0
        self.coalesced_events = 0
        """Events that clients got, and that the member did not have to send for them."""


class Receiver:
    """One watch of a client.

    Args:
        client: takes the messages.
        watch_id: the client's name for it.
        topic: what it watches.
        next_revision: the first that it wants; 0: from now on.
        wants_progress: be told how far the member is when nothing happens.
        takes_fragments: may be given a long response in parts.
    """

    __slots__ = (
        "client",
        "feed",
        "is_begun",
        "next_revision",
        "takes_fragments",
        "topic",
        "wants_progress",
        "watch_id",
    )

    def __init__(
        self,
        client: WatchClient,
        watch_id: int,
        topic: Topic,
        next_revision: int,
        *,
        wants_progress: bool,
        takes_fragments: bool,
    ) -> None:
        self.client = client
        self.watch_id = watch_id
        self.topic = topic
        self.next_revision = next_revision
        self.wants_progress = wants_progress
        self.takes_fragments = takes_fragments
        self.is_begun = False
        """The client has been told that it watches."""
        self.feed: Feed | None = None


class WatchClient(Protocol):
    """A client's stream of watches, as the feeds see it."""

    def send(self, receiver: Receiver, *messages: bytes) -> None:
        """Take encoded responses. May take the receiver off its feed."""
        ...

    def progressed(self, receiver: Receiver, response: WatchResponse) -> None:
        """The member says for all watches how far it is."""
        ...

    def ended(self, receiver: Receiver, response: WatchResponse) -> None:
        """The member has cancelled the watch, or refused it."""
        ...

    def failed(self, error: WireError) -> None:
        """There is no watching any more: the stream ends with `error`."""
        ...


class Feed:
    """One watch at the member.

    Invariant: all events below `next_revision` have been given to the receivers.
    """

    __slots__ = ("_feeds", "next_revision", "receivers", "task", "topic", "watcher")

    def __init__(self, feeds: Feeds, first: Receiver, watcher: Watcher) -> None:
        self._feeds = feeds
        self.topic = first.topic
        self.next_revision = first.next_revision
        self.watcher = watcher
        self.receivers = {first}
        self.task = spawn(self._run(), "kvorum-proxy-watch", self._end)

    async def _run(self) -> None:
        try:
            await self.watcher.wait_created()
            if self.receivers:
                self._begin()
            while self.receivers:
                if not self.watcher.backlog[0]:
                    self._feeds.join(self)
                self._give(await anext(self.watcher))
        except StopAsyncIteration:
            return  # it was stopped

    def _begin(self) -> None:
        first = self.watcher.first_response
        assert first is not None
        self._feeds.header = first.header
        if not self.next_revision:
            self.next_revision = first.header.revision + 1
        created = WatchResponse(header=first.header, created=True).SerializeToString()
        for receiver in tuple(self.receivers):
            receiver.next_revision = self.next_revision
            if not receiver.is_begun:
                receiver.is_begun = True
                receiver.client.send(receiver, created + id_field(receiver.watch_id))

    def _end(self, error: WireError) -> None:
        receivers, self.receivers = self.receivers, set()
        if not receivers:
            return  # it was stopped before
        self.watcher.cancel()
        self._feeds.figures.receivers -= len(receivers)
        self._feeds.ended(self)
        for receiver in receivers:
            receiver.feed = None
        for receiver in receivers:
            if self.watcher.last_response is None:
                receiver.client.failed(error)
            elif receiver.next_revision > self.next_revision:
                self._feeds.begin(receiver)  # a compaction may have taken nothing that it needs
            else:
                receiver.client.ended(receiver, self.watcher.last_response)

    def _give(self, response: WatchResponse) -> None:
        self._feeds.header = response.header
        if response.watch_id == PROGRESS_FOR_ALL:
            for receiver in tuple(self.receivers):
                receiver.client.progressed(receiver, response)
            return
        response.ClearField("watch_id")  # each receiver has its own
        if response.events:
            self._give_events(response)
            return
        self.next_revision = max(self.next_revision, response.header.revision + 1)
        message = response.SerializeToString()
        for receiver in tuple(self.receivers):
            receiver.next_revision = max(receiver.next_revision, self.next_revision)
            if receiver.wants_progress:
                receiver.client.send(receiver, message + id_field(receiver.watch_id))

    def _give_events(self, response: WatchResponse) -> None:
        """Encode them once, whoever gets them."""
        if self._feeds.namespace is not None:
            for event in response.events:
                self._feeds.namespace.strip_event(event)
        first, last = (response.events[at].kv.mod_revision for at in (0, -1))
        self.next_revision = last + 1
        message = response.SerializeToString()
        self._feeds.figures.coalesced_events += (len(self.receivers) - 1) * len(response.events)
        for receiver in tuple(self.receivers):
            if receiver.next_revision > last:
                continue
            wanted, messages = response, [message]
            if receiver.next_revision > first:
                wanted = _since(receiver.next_revision, response)
                messages = [wanted.SerializeToString()]
            if receiver.takes_fragments and len(messages[0]) > FRAGMENT_BYTES_MAX:
                messages = _fragments(wanted)
            receiver.next_revision = self.next_revision
            mine = id_field(receiver.watch_id)
            receiver.client.send(receiver, *(one + mine for one in messages))


def _since(revision: int, response: WatchResponse) -> WatchResponse:
    events = [event for event in response.events if event.kv.mod_revision >= revision]
    return WatchResponse(header=response.header, events=events)


def _fragments(response: WatchResponse) -> list[bytes]:
    """The response in parts; all but the last are marked. One event is never cut."""
    parts = [WatchResponse(header=response.header)]
    size_bytes = 0
    for event in response.events:
        size_bytes += event.ByteSize()
        if size_bytes > FRAGMENT_BYTES_MAX and parts[-1].events:
            parts[-1].fragment = True
            parts.append(WatchResponse(header=response.header))
            size_bytes = event.ByteSize()
        parts[-1].events.append(event)
    return [part.SerializeToString() for part in parts]


class Feeds:
    """What one caller watches: his clients may be many.

    Args:
        caller: with his connections.
        namespace: of the proxy.
        figures: counts for all callers.
    """

    def __init__(self, caller: Caller, namespace: Namespace | None, figures: Figures) -> None:
        self._stream = WatchStream(caller.transport, LIMITS, require_leader=caller.requires_leader)
        self.namespace = namespace
        self.figures = figures
        self.header = ResponseHeader()
        """The newest from a member."""
        self._main: dict[Topic, Feed] = {}

    def begin(self, receiver: Receiver) -> None:
        """Watch, from the receiver's `next_revision` on."""
        topic = receiver.topic
        request = WatchCreateRequest(
            key=topic.key,
            range_end=topic.range_end,
            prev_kv=topic.prev_kv,
            filters=topic.filters,
            start_revision=receiver.next_revision,
            progress_notify=True,
            fragment=True,
        )
        if self.namespace is not None:
            self.namespace.add_to_range(request)
        self.figures.receivers += 1
        self.figures.feeds += 1
        receiver.feed = Feed(self, receiver, self._stream.watch(request))

    def leave(self, receiver: Receiver) -> None:
        """Give the receiver nothing more. It may begin again."""
        feed, receiver.feed = receiver.feed, None
        if feed is not None:
            feed.receivers.discard(receiver)
            self.figures.receivers -= 1
            if not feed.receivers:
                self._stop(feed)

    def join(self, feed: Feed) -> None:
        """Let the receivers of `feed` go over to the main one of the topic, if that may be."""
        main = self._main.setdefault(feed.topic, feed)
        if main is feed or main.next_revision > feed.next_revision:
            return
        for receiver in feed.receivers:
            receiver.feed = main
        main.receivers |= feed.receivers
        feed.receivers.clear()
        self._stop(feed)

    def ended(self, feed: Feed) -> None:
        """There is nothing more to come from it."""
        self.figures.feeds -= 1
        if self._main.get(feed.topic) is feed:
            del self._main[feed.topic]

    def _stop(self, feed: Feed) -> None:
        feed.watcher.cancel()  # which ends its task too
        self.ended(feed)

    def request_progress(self) -> None:
        """Have `progressed` called for each receiver whose watch is not behind."""
        self._stream.request_progress()
