"""One peer: its streams and pipeline, and which message takes which.

    MsgApp          msgapp stream, else message stream, else pipeline (POST)
    MsgSnap         POST /raft/snapshot
    any other       message stream, else pipeline

Source: docs/facts/peer.md, "Streams".
"""

from collections.abc import Sequence
from dataclasses import replace

from kvorum.errors import KvorumError
from kvorum.logs.logger import Logger
from kvorum.peer.http import PeerHttpError
from kvorum.peer.messages import MessageEncoder
from kvorum.peer.msgapp import MsgAppEncoder
from kvorum.peer.options import LEGACY_BEFORE, ONE_AT_A_TIME, PeerOptions
from kvorum.peer.pipeline import Pipeline
from kvorum.peer.prober import Prober
from kvorum.peer.snapshots import SnapshotSender
from kvorum.peer.stream_reader import StreamKind, StreamReader
from kvorum.peer.stream_writer import StreamWriter
from kvorum.peer.urls import UrlPicker
from kvorum.proto.raftpb import Message, MessageType
from kvorum.proto.versions import Version
from kvorum.rpc.http.exchange import Exchange
from kvorum.runtime.clock import monotonic_s
from kvorum.server.interfaces.peers import (
    RaftHandler,
    RemovedSenderError,
    WrongTargetError,
)


class Remote:
    """A send-only peer, reached by pipeline, that the Raft log has not introduced yet."""

    def __init__(
        self,
        member_id: int,
        urls: Sequence[str],
        node: RaftHandler,
        options: PeerOptions,
        log: Logger,
    ) -> None:
        self.id = member_id
        self.urls = UrlPicker(urls)
        self.failures = 0
        self.snapshots = SnapshotSender(member_id, self.urls, node, options, log)
        self._node = node
        self._options = options
        self._log = log
        self.pipeline = Pipeline(
            self.urls, options, removed=node.removed_from_cluster, done=self._posted
        )

    def send(self, message: Message) -> None:
        """Send a message, or drop it and report the peer unreachable."""
        if message.type == MessageType.SNAP:
            self.snapshots.send(message)
        elif not self._take(message):
            self.failures += 1
            self._node.report_unreachable(self.id)

    def update(self, urls: Sequence[str]) -> None:
        self.urls.urls = tuple(urls)

    def stop(self) -> None:
        self.pipeline.stop()
        self.snapshots.cancel()

    def _take(self, message: Message) -> bool:
        """Queue a message for sending. Returns False if there is no room for it."""
        return self.pipeline.send(message)

    def _posted(self, error: PeerHttpError | None) -> None:
        if error is not None:
            self.failures += 1
            self._node.report_unreachable(self.id)


class Peer(Remote):
    """A member of this cluster."""

    def __init__(
        self,
        member_id: int,
        urls: Sequence[str],
        node: RaftHandler,
        options: PeerOptions,
        log: Logger,
    ) -> None:
        super().__init__(member_id, urls, node, options, log)
        # Results are ignored: the main loop detects failures by its own messages.
        self.bypass = Pipeline(
            self.urls, replace(options, limits=ONE_AT_A_TIME), removed=_ignore, done=_ignore
        )
        """The pipeline of `PeerTransport.send_from_thread`, which runs on that thread's loop."""
        self.disconnects = 0
        self.active_since: float | None = None
        self._logged_ignored: set[int] = set()
        """Message types already logged as ignored since a stream last changed."""
        self._writers: dict[StreamKind, StreamWriter] = {}
        self._readers = [
            StreamReader(
                kind,
                member_id,
                self.urls,
                options,
                process=self._process,
                removed=node.removed_from_cluster,
                changed=self._streams_changed,
                log=log,
            )
            for kind in StreamKind
        ]
        self.prober = Prober(member_id, self.urls, options, log)

    def attach(self, kind: StreamKind, exchange: Exchange, version: Version) -> StreamWriter:
        """Attach a stream that the peer has opened, replacing an older one."""
        legacy = version[:2] < LEGACY_BEFORE[:2]
        encoder: MessageEncoder | MsgAppEncoder = MessageEncoder(legacy=legacy)
        if kind is StreamKind.MSGAPP:
            encoder = MsgAppEncoder(legacy=legacy)
        older = self._writers.pop(kind, None)
        if older is not None:
            older.close()
        writer = StreamWriter(exchange, encoder, self._options, self._detached)
        self._writers[kind] = writer
        return writer

    def stop(self) -> None:
        super().stop()
        self.prober.stop()
        for reader in self._readers:
            reader.stop()
        for writer in list(self._writers.values()):
            writer.close()

    @property
    def is_active(self) -> bool:
        """Whether both streams from the peer are up."""
        return self.active_since is not None

    @property
    def received_bytes(self) -> int:
        return sum(reader.received_bytes for reader in self._readers)

    def _take(self, message: Message) -> bool:
        writers = self._writers
        writer = None
        if message.type == MessageType.APP:
            writer = writers.get(StreamKind.MSGAPP)
        if writer is None:
            writer = writers.get(StreamKind.MESSAGE)
        return self.pipeline.send(message) if writer is None else writer.send(message)

    def flush(self) -> None:
        for writer in list(self._writers.values()):
            writer.flush()

    def _detached(self, writer: StreamWriter) -> None:
        for kind, attached in list(self._writers.items()):
            if attached is writer:
                del self._writers[kind]

    def _process(self, message: Message) -> None:
        try:
            self._node.process(message)
        except (RemovedSenderError, WrongTargetError, KvorumError) as error:
            if message.type not in self._logged_ignored:
                self._logged_ignored.add(message.type)  # a peer may send thousands a second
                self._log.warn(
                    "ignored a raft message", raft_message=repr(message), error=repr(error)
                )

    def _streams_changed(self) -> None:
        """Mark the peer active while both streams are up, and inactive otherwise.

        A failed POST does not count: one from before they came up may fail long after that.
        """
        self._logged_ignored.clear()
        if not all(reader.is_up for reader in self._readers):
            self._set_inactive()
        elif self.active_since is None:
            self.active_since = monotonic_s()
            self._log.info("peer became active", peer_id=f"{self.id:x}")

    def _set_inactive(self) -> None:
        if self.active_since is not None:
            self.active_since = None
            self.disconnects += 1
            self._node.report_disconnected(self.id)
            self._log.warn(
                "peer became inactive (message send to peer failed)",
                peer_id=f"{self.id:x}",
                error="a stream is down",
            )


def _ignore(_result: object = None) -> None:
    """Do nothing."""
