"""The stream reader: dials a peer and receives its Raft messages.

It redials at stock's interval for as long as the peer is known.

Source: docs/facts/peer.md, "Headers", "Peer checks" and "Streams".
"""

import asyncio
from collections.abc import Callable
from enum import StrEnum
from typing import Final

from kvorum.errors import ConfigError, DecodeError
from kvorum.logs.logger import Logger
from kvorum.peer.http import PeerConnection, PeerHttpError, PeerResponse
from kvorum.peer.messages import MessageDecoder
from kvorum.peer.msgapp import MsgAppDecoder
from kvorum.peer.options import PeerOptions, request_headers
from kvorum.peer.urls import UrlPicker
from kvorum.proto.raftpb import Message
from kvorum.proto.versions import parse_version

RETRY_S: Final = 0.1
LINK_PATHS_SINCE: Final = (2, 1)
"""The oldest etcd with these streams."""
_IGNORED: Final = {
    "incompatible version": "server version incompatibility",
    "cluster ID mismatch": "cluster ID mismatch",
}
"""A peer's rejection texts, and stock's log wording for them."""


class StreamKind(StrEnum):
    """The stream type. The value is its name in the URL."""

    MESSAGE = "message"
    MSGAPP = "msgapp"


class StreamReader:
    """Reads one stream of one peer, in a background task.

    Args:
        urls: the peer's URLs.
        process: called with each message.
        removed: called when the peer reports that this member was removed.
        changed: called when the stream goes up or down.
    """

    def __init__(
        self,
        kind: StreamKind,
        peer_id: int,
        urls: UrlPicker,
        options: PeerOptions,
        *,
        process: Callable[[Message], None],
        removed: Callable[[], None],
        changed: Callable[[], None],
        log: Logger,
    ) -> None:
        self.kind = kind
        self.is_up = False
        self.received_bytes = 0
        self._peer_id = peer_id
        self._urls = urls
        self._options = options
        self._process = process
        self._removed = removed
        self._changed = changed
        self._log = log
        self._last_logged = ""
        self._is_stopped = False
        self._task = asyncio.ensure_future(self._run())
        self._task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        """Log a bug in the reader. One in the Raft core stops the member instead."""
        if not task.cancelled() and task.exception() is not None:
            self._log.error("a stream reader crashed", error=repr(task.exception()))

    def stop(self) -> None:
        self._is_stopped = True
        self._task.cancel()

    async def _run(self) -> None:
        while True:
            url = self._urls.pick()
            connection = PeerConnection(
                url,
                dial_timeout_s=self._options.config.dial_timeout_s,
                io_timeout_s=self._options.config.raft_read_timeout_s,
                local_address=self._options.config.local_address,
                tls=self._options.tls,
            )
            try:
                await self._read(connection)
                self._log_once("the stream ended")
            except (PeerHttpError, DecodeError) as error:
                self._urls.failed(url)
                self._log_once(str(error))
            finally:
                connection.close()
                self._set_is_up(False)
            await asyncio.sleep(RETRY_S)

    async def _read(self, connection: PeerConnection) -> None:
        response = await connection.open(
            f"/raft/stream/{self.kind.value}/{self._options.member_id:x}",
            [
                *request_headers(self._options),
                ("X-Raft-To", f"{self._peer_id:x}"),
                ("X-PeerURLs", ",".join(self._options.peer_urls)),
            ],
        )
        if response.status != 200:
            await self._refused(connection, response)
        _check_version(response)
        self._set_is_up(True)
        self._last_logged = ""
        decoder: MessageDecoder | MsgAppDecoder = MessageDecoder()
        if self.kind is StreamKind.MSGAPP:
            decoder = MsgAppDecoder(remote=self._peer_id, local=self._options.member_id)

        def receive(data: bytes) -> None:
            self.received_bytes += len(data)
            for message in decoder.feed(data):
                self._process(message)

        await connection.follow(receive)

    async def _refused(self, connection: PeerConnection, response: PeerResponse) -> None:
        """Raise PeerHttpError for a rejected stream, and report this member's removal."""
        body = bytearray()
        await connection.follow(body.extend)
        text = body.decode(errors="replace").strip()
        if response.status == 410:
            self._removed()
        if text in _IGNORED:
            problem = f"request sent was ignored by remote peer due to {_IGNORED[text]}"
            # Start scripts wait for `"error":"cluster ID mismatch"`.
            if problem != self._last_logged:
                self._log.warn(
                    problem,
                    remote_peer_id=f"{self._peer_id:x}",
                    remote_peer_cluster_id=response.headers.get("x-etcd-cluster-id", ""),
                    local_member_id=f"{self._options.member_id:x}",
                    local_member_cluster_id=f"{self._options.cluster_id:x}",
                    error=text,
                )
            raise PeerHttpError(problem)
        if response.status == 404:
            raise PeerHttpError(
                f"peer {self._peer_id:x} failed to find local node {self._options.member_id:x}"
            )
        raise PeerHttpError(f"the peer rejected the stream: {response.status} {text}")

    def _set_is_up(self, is_up: bool) -> None:
        if self.is_up == is_up or self._is_stopped:
            return
        self.is_up = is_up
        fields = {
            "stream_reader_type": f"stream {self.kind.value}",
            "local_member_id": f"{self._options.member_id:x}",
            "remote_peer_id": f"{self._peer_id:x}",
        }
        if is_up:
            self._log.info("established TCP streaming connection with remote peer", **fields)
        else:
            self._log.warn("lost TCP streaming connection with remote peer", **fields)
        self._changed()

    def _log_once(self, problem: str) -> None:
        """Log why the stream is down, once per reason."""
        if problem != self._last_logged:
            self._last_logged = problem
            self._log.warn(
                "failed to reach the peer URL",
                stream_reader_type=f"stream {self.kind.value}",
                remote_peer_id=f"{self._peer_id:x}",
                error=problem,
            )


def _check_version(response: PeerResponse) -> None:
    """Reject a stream without a supported server version, as stock does."""
    try:
        version = parse_version(response.headers.get("x-server-version", ""))
    except ConfigError:
        version = parse_version("2.0.0")
    if version[:2] < LINK_PATHS_SINCE:
        raise PeerHttpError("unsupported stream type")
