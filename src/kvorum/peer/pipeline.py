"""The pipeline: sends Raft messages by POST while there is no stream.

Source: docs/facts/peer.md, "Peer checks" and "Streams".
"""

import asyncio
from collections.abc import Callable
from typing import Final

from kvorum.peer.http import PeerConnection, PeerHttpError, PeerResponse
from kvorum.peer.options import PeerOptions, request_headers
from kvorum.peer.urls import UrlPicker
from kvorum.proto.raftpb import Message

RAFT_PATH: Final = "/raft"
REMOVED: Final = "cannot process message from removed member"
"""With a 403, this text means that the sender was removed.

A proxy may respond 403 too, as do newer stock members to a message for their URL's previous owner.
"""


def check_response(response: PeerResponse, removed: Callable[[], None]) -> None:
    """Raise PeerHttpError for a rejected POST. Call `removed` if this member was removed."""
    if response.status == 204:
        return
    if response.status == 403 and REMOVED in response.text:
        removed()
        raise PeerHttpError("the member has been permanently removed from the cluster")
    raise PeerHttpError(f"unexpected http status {response.status}: {response.text}")


class Pipeline:
    """Posts messages to one member, over a few concurrent connections.

    Args:
        urls: its peer URLs.
        removed: called when it reports that this member was removed.
        done: called after each message, with None or the error.
    """

    def __init__(
        self,
        urls: UrlPicker,
        options: PeerOptions,
        *,
        removed: Callable[[], None],
        done: Callable[[PeerHttpError | None], None],
    ) -> None:
        self._urls = urls
        self._options = options
        self._removed = removed
        self._done = done
        limits = options.limits
        self._queue: asyncio.Queue[bytes] = asyncio.Queue(limits.pipeline_count_max)
        self._idle = limits.pipeline_connections
        self._tasks: set[asyncio.Task[None]] = set()
        self.sent_bytes = 0

    def send(self, message: Message) -> bool:
        """Queue a message. Returns False if the queue is full."""
        try:
            # The legacy encoding, which every version reads: the peer's version may be unknown.
            self._queue.put_nowait(message.encode(legacy_snapshot_field=True))
        except asyncio.QueueFull:
            return False
        # Workers start on demand: a peer with streams needs none.
        if self._idle and self._queue.qsize():
            self._idle -= 1
            task = asyncio.ensure_future(self._work())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        return True

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def _work(self) -> None:
        """Post queued messages over one connection, until the queue is empty."""
        connection: PeerConnection | None = None
        try:
            while not self._queue.empty():
                data = self._queue.get_nowait()
                url = self._urls.pick()
                if connection is None or connection.url != url:
                    if connection is not None:
                        connection.close()
                    connection = connection_to(url, self._options)
                await self._post(connection, data)
        finally:
            self._idle += 1
            if connection is not None:
                connection.close()

    async def _post(self, connection: PeerConnection, data: bytes) -> None:
        try:
            headers = [
                *request_headers(self._options),
                ("Content-Type", "application/protobuf"),
                ("X-PeerURLs", ",".join(self._options.peer_urls)),
            ]
            response = await connection.request("POST", RAFT_PATH, headers, data)
            check_response(response, self._removed)
        except PeerHttpError as error:
            self._urls.failed(connection.url)
            self._done(error)
        else:
            self.sent_bytes += len(data)
            self._done(None)


def connection_to(
    url: str,
    options: PeerOptions,
    *,
    io_timeout_s: float | None = None,
    response_timeout_s: float | None = None,
) -> PeerConnection:
    """Create a connection with this member's timeouts."""
    return PeerConnection(
        url,
        dial_timeout_s=options.config.dial_timeout_s,
        io_timeout_s=options.config.raft_read_timeout_s if io_timeout_s is None else io_timeout_s,
        response_timeout_s=response_timeout_s,
        tls=options.tls,
        local_address=options.config.local_address,
    )
