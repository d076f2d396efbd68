"""Peer transports on real sockets with a recording Raft handler, and fake peers."""

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from kvorum.config.config import Config
from kvorum.peer.copies import CopyInbox
from kvorum.peer.options import PeerLimits, PeerOptions
from kvorum.peer.peer import Peer
from kvorum.peer.service import PeerService, not_started
from kvorum.peer.stream_reader import StreamKind
from kvorum.peer.transport import PeerTransport
from kvorum.proto.raftpb import Message, Snapshot, SnapshotMetadata
from kvorum.proto.versions import Version
from kvorum.rpc.listener import Listener, bind
from kvorum.server.interfaces.peers import RemovedSenderError, WrongTargetError
from tests.support.server.fakes import recording_log
from tests.support.waiting import async_wait_until

A, B = 0xA, 0xB
CLUSTER_ID = 0xC1
NEWEST = Version(3, 6)
WAIT_S = 60.0


class RecordingHandler:
    """A `RaftHandler` that records the transport's calls."""

    def __init__(self, member_id: int, folder: str) -> None:
        self.member_id = member_id
        self.cluster_id = CLUSTER_ID
        self.folder = folder
        self.messages: list[Message] = []
        self.removed: set[int] = set()
        self.unreachable: list[int] = []
        self.disconnected: list[int] = []
        self.snapshots: list[tuple[int, bool]] = []
        self.was_removed = 0
        self.database: list[bytes] = []
        self.received: list[bytes] = []
        self.fails_with: Exception | None = None

    def process(self, message: Message) -> None:
        if self.fails_with is not None:
            raise self.fails_with
        if message.from_ in self.removed:
            raise RemovedSenderError
        if message.to != self.member_id:
            raise WrongTargetError
        self.messages.append(message)

    def is_removed(self, member_id: int) -> bool:
        return member_id in self.removed

    def report_unreachable(self, member_id: int) -> None:
        self.unreachable.append(member_id)

    def report_disconnected(self, member_id: int) -> None:
        self.disconnected.append(member_id)

    def report_snapshot(self, member_id: int, *, ok: bool) -> None:
        self.snapshots.append((member_id, ok))

    def removed_from_cluster(self) -> None:
        self.was_removed += 1

    def retaining_log(self, index: int) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext()

    def snapshot_dir(self) -> str:
        return self.folder

    @asynccontextmanager
    async def snapshot_bytes(self, message: Message) -> AsyncIterator[Outgoing]:
        yield Outgoing(message, self.database)

    async def receive_snapshot(self, message: Message, path: str) -> None:
        self.process(message)
        self.received.append(Path(path).read_bytes())


class Outgoing:
    """The database of an outgoing snapshot."""

    def __init__(self, message: Message, pieces: list[bytes]) -> None:
        self.message = Message(
            message.type,
            message.to,
            message.from_,
            message.term,
            snapshot=Snapshot(b"{}", SnapshotMetadata(index=9, term=1)),
        )
        self._pieces = pieces
        self.size_bytes = sum(map(len, pieces))

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for piece in self._pieces:
            yield piece


class Endpoint:
    """One member's Raft handler, transport and peer listener."""

    def __init__(
        self,
        member_id: int,
        *,
        limits: PeerLimits | None = None,
        timeout_s: float = WAIT_S,
        version: Version = NEWEST,
    ) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="kvorum-peer-")
        self.port = RecordingHandler(member_id, self._folder.name)
        log, self.log = recording_log()
        socket = bind("127.0.0.1", 0)
        self.number = socket.getsockname()[1]
        self.url = f"http://127.0.0.1:{self.number}"
        config = Config(listen_peer_urls=(self.url,), emulated_version=version.short)
        for name in ("raft_read_timeout_s", "raft_write_timeout_s"):
            config._set(name, timeout_s)  # bypasses the minimum of 5 s
        options = PeerOptions(
            config=config,
            member_id=member_id,
            cluster_id=CLUSTER_ID,
            limits=limits or PeerLimits(),
        )
        self.transport = PeerTransport(self.port, options, log)
        handler = SimpleNamespace(cluster_id=CLUSTER_ID)  # no test needs an answer of the member
        service = self.service = PeerService(
            self.transport, self.port, handler, handler, CopyInbox(log), log
        )
        self.listener = Listener(
            [socket],
            not_started,
            None,
            gateway=service,
            config=config,
            log=log,
        )

    async def __aenter__(self) -> Endpoint:
        await self.listener.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.transport.stop()
        await self.listener.stop()
        self._folder.cleanup()

    def add_peer(self, other: Endpoint) -> None:
        self.transport.add_peer(other.port.member_id, [other.url])

    def files(self) -> list[str]:
        return [path.name for path in Path(self._folder.name).iterdir()]


async def wait_active(*endpoints: Endpoint) -> None:
    """Wait until all streams between the members are established."""
    for endpoint in endpoints:
        for other in endpoints:
            if other is not endpoint:
                peer = endpoint.transport.peer(other.port.member_id)
                await async_wait_until(partial(_has_all_streams, peer))


def _has_all_streams(peer: Peer) -> bool:
    return peer.is_active and len(peer._writers) == len(StreamKind)


Handler = Callable[[bytes, asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


@asynccontextmanager
async def fake_peer(handler: Handler) -> AsyncIterator[str]:
    """A server that passes each connection, with its request head, to `handler`.

    Yields:
        Its URL.
    """
    tasks: set[asyncio.Task[Any]] = set()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        tasks.add(task)
        try:
            await handler(await reader.readuntil(b"\r\n\r\n"), reader, writer)
        except OSError, asyncio.IncompleteReadError, asyncio.CancelledError:
            pass
        finally:
            tasks.discard(task)
            writer.transport.abort()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        for task in list(tasks):
            task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*tasks, return_exceptions=True)


def answer_head(status: str, headers: Iterable[str] = ()) -> bytes:
    lines = [f"HTTP/1.1 {status}", *headers, "", ""]
    return "\r\n".join(lines).encode()


STREAM_HEAD = answer_head(
    "200 OK", ["X-Server-Version: 3.5.1", "X-Etcd-Cluster-ID: c1", "Transfer-Encoding: chunked"]
)


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data)
