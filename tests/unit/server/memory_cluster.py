"""Real servers on real files in one event loop, connected by a network that the test controls."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

from kvorum.cluster.bootstrap import bootstrap
from kvorum.errors import KvorumError
from kvorum.logs.logger import NO_LOG
from kvorum.proto.raftpb import Message, MessageType
from kvorum.proto.rpc_pb2 import Compare, PutRequest, RequestOp, TxnRequest
from kvorum.raft import election
from kvorum.runtime.clock import monotonic_s
from kvorum.server.bootstrap import open_member
from kvorum.server.interfaces.peers import NoPeers, PeerError, RaftHandler
from kvorum.server.server import EtcdServer
from tests.support.server.fakes import FakePeerApi
from tests.support.server.members import DEADLINE_S, options_of
from tests.support.waiting import async_wait_until

# Elections happen only when a test asks for one, however slow the machine is.
NO_TIMEOUTS = {"election_timeout_ms": 3_600_000, "initial_election_tick_advance": False}


class MemoryCluster:
    """Members by name: `m1`, `m2` and so on.

    Attributes:
        holds: selects the messages that wait in `held` instead of being delivered.
        before_install: awaited when a snapshot has been downloaded. It may raise PeerError.
        snapshots: the requested and the sent index of each transfer.
    """

    def __init__(self, directory: Path, count: int, options: dict[str, Any]) -> None:
        self.directory = directory
        self.options = NO_TIMEOUTS | options
        self.names = [f"m{number}" for number in range(1, count + 1)]
        self.plan = bootstrap({name: [f"http://{name}:2380"] for name in self.names}, "token")
        self.running: dict[int, EtcdServer] = {}
        self.holds: Callable[[Message], bool] = lambda message: False
        self.held: list[Message] = []
        self.before_install: Callable[[], Awaitable[None]] = lambda: asyncio.sleep(0)
        self.snapshots: list[tuple[int, int]] = []
        self._starts: dict[int, asyncio.Task[None]] = {}

    def start(self, name: str) -> EtcdServer:
        """Start a member, without waiting for a quorum."""
        options = options_of(self.directory / name, name=name, **self.options)
        opened = open_member(options, lambda: (self.plan, self.plan.member_named(name)), NO_LOG)
        server = EtcdServer(options, opened, NO_LOG, _Transport(self))
        self.running[server.member_id] = server
        self._starts[server.member_id] = asyncio.ensure_future(server.start())
        return server

    async def stop(self, server: EtcdServer) -> None:
        """Stop a member without a leadership transfer. Raises its fatal error, if it had one."""
        del self.running[server.member_id]
        start = self._starts.pop(server.member_id)
        start.cancel()
        await asyncio.gather(start, return_exceptions=True)
        await server.stop()
        await asyncio.gather(*server.transport.transfers, return_exceptions=True)
        if server.failed.done():
            server.failed.result()

    async def elect(self, server: EtcdServer) -> None:
        """Let a member campaign, as the target of a transfer does, until it is the leader."""
        async with asyncio.timeout(DEADLINE_S):
            while not server.node.is_leader():
                election.start(server.node.raw.raft, election.Campaign.TRANSFER)
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(async_wait_until(server.node.is_leader), 1)
        # The server learns of the new role one loop iteration after the Raft core.
        await async_wait_until(lambda: server.state.lessor.is_leader)

    def isolate(self, server: EtcdServer) -> None:
        """Hold all messages from and to a member."""
        self.holds = lambda message: server.member_id in {message.from_, message.to}

    def heal(self) -> None:
        """Drop the held messages, and hold no more."""
        self.holds = lambda message: False
        self.held.clear()

    def deliver(self, message: Message) -> None:
        receiver = self.running.get(message.to)
        if receiver is not None:
            receiver.raft_api.process(Message.decode(message.encode()))

    async def wait_applied(self) -> None:
        """Wait until the running members have applied the whole log of the longest."""
        last = max(server.node.raw.raft.log.last_index for server in self.running.values())

        def is_applied() -> bool:
            for server in self.running.values():
                if server.failed.done():
                    server.failed.result()
            return all(server.state.applied.index >= last for server in self.running.values())

        await async_wait_until(is_applied)


class _Transport(NoPeers):
    """One member's `Network` and `RaftTransport`."""

    def __init__(self, cluster: MemoryCluster) -> None:
        self.queries = FakePeerApi()
        self.transfers: set[asyncio.Task[None]] = set()
        self._cluster = cluster
        self._since_s = monotonic_s()

    def connect(self, node: RaftHandler) -> _Transport:
        self._node = node
        return self

    def active_since(self, member_id: int) -> float | None:
        return self._since_s if member_id in self._cluster.running else None

    def stop(self) -> None:
        for transfer in self.transfers:
            transfer.cancel()

    def send(self, messages: Sequence[Message]) -> None:
        cluster = self._cluster
        for message in messages:
            if message.type == MessageType.SNAP:
                self.transfers.add(asyncio.ensure_future(self._send_snapshot(message)))
            elif cluster.holds(message):
                cluster.held.append(message)
            else:
                asyncio.get_running_loop().call_soon(cluster.deliver, message)

    async def _send_snapshot(self, message: Message) -> None:
        try:
            with self._node.retaining_log(message.snapshot.metadata.index):
                await self._transfer(message)
        except PeerError, KvorumError:
            self._node.report_snapshot(message.to, ok=False)
        else:
            self._node.report_snapshot(message.to, ok=True)

    async def _transfer(self, message: Message) -> None:
        cluster = self._cluster
        async with self._node.snapshot_bytes(message) as database:
            content = b"".join([chunk async for chunk in database])
            sent = database.message
            cluster.snapshots.append(
                (message.snapshot.metadata.index, sent.snapshot.metadata.index)
            )
            await cluster.before_install()
            receiver = cluster.running.get(message.to)
            if receiver is None or cluster.holds(message):
                raise PeerError("connection refused")
            path = Path(receiver.raft_api.snapshot_dir(), f"tmp{id(message)}")
            path.write_bytes(content)
            try:
                await receiver.raft_api.receive_snapshot(sent, str(path))
            finally:
                path.unlink(missing_ok=True)


@contextlib.asynccontextmanager
async def memory_cluster(
    directory: Path, count: int = 3, **options: Any
) -> AsyncIterator[tuple[MemoryCluster, list[EtcdServer]]]:
    """A started cluster and its members. The first is the leader."""
    cluster = MemoryCluster(directory, count, options)
    try:
        servers = [cluster.start(name) for name in cluster.names]
        await async_wait_until(
            lambda: all(server.state.applied.index >= count for server in servers)
        )
        await cluster.elect(servers[0])
        await asyncio.wait_for(asyncio.gather(*cluster._starts.values()), DEADLINE_S)
        await cluster.wait_applied()
        yield cluster, servers
    finally:
        async with contextlib.AsyncExitStack() as stack:
            for server in cluster.running.values():
                stack.push_async_callback(cluster.stop, server)


async def fail_transactions(server: EtcdServer, count: int, value: bytes = b"") -> None:
    """Commit entries that change no row, as clients do that poll a lock."""
    request = TxnRequest(
        compare=[Compare(key=b"absent", target=Compare.VERSION, version=7)],
        success=[RequestOp(request_put=PutRequest(key=b"absent", value=value))],
    )
    raw = request.SerializeToString()
    await asyncio.wait_for(
        asyncio.gather(*(server.api.txn(request, raw) for _ in range(count))), DEADLINE_S
    )
