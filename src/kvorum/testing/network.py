"""TCP relays for the peer ports, which partition a cluster without privileges.

A relay looks up which process has dialed it in /proc, so it need not understand the traffic.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from kvorum.client.background import stop
from kvorum.ops.local.member import HOST, LocalMember

CHUNK_BYTES = 65_536


class PeerNetwork:
    """Forwards each member's advertised peer port to the port that it listens on."""

    def __init__(self) -> None:
        self._servers: list[asyncio.Server] = []
        self._unanswered: set[asyncio.Task[None]] = set()
        self._relays: dict[asyncio.Task[None], tuple[LocalMember, int]] = {}
        """The member that each connection leads to, and the port that it comes from."""
        self._isolated: Sequence[LocalMember] = ()

    async def add(self, member: LocalMember, port: int) -> None:
        accept = partial(self._accept, member, port)
        self._servers.append(await asyncio.start_server(accept, HOST, member.peer_port))

    async def isolate(self, members: Sequence[LocalMember]) -> None:
        """Close the connections between `members` and the others, and leave new ones unanswered."""
        self._isolated = members
        is_cut = self._partition()
        await stop(*self._unanswered, *[t for t, ends in self._relays.items() if is_cut(*ends)])

    async def close(self) -> None:
        for server in self._servers:
            server.close()
        await stop(*self._unanswered, *self._relays)

    def _partition(self) -> Callable[[LocalMember, int], bool]:
        """Return a test of whether a connection to a member, from a port, crosses the partition."""
        isolated = self._isolated
        dialed = _connections_of(isolated) if isolated else set()
        return lambda target, port: ((port, target.peer_port) in dialed) != (target in isolated)

    def _accept(
        self,
        target: LocalMember,
        port: int,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        peer = writer.get_extra_info("peername")
        if peer is None or self._partition()(target, peer[1]):  # `peer` is (host, port)
            # A refused peer would dial again at once, and each look-up takes milliseconds.
            task = asyncio.create_task(_discard(reader))
            self._unanswered.add(task)
            task.add_done_callback(self._unanswered.remove)
        else:
            task = asyncio.create_task(_relay(port, reader, writer))
            self._relays[task] = target, peer[1]
            task.add_done_callback(self._relays.pop)
        task.add_done_callback(lambda _: writer.close())


async def _discard(reader: asyncio.StreamReader) -> None:
    with suppress(OSError):
        while await reader.read(CHUNK_BYTES):
            pass


async def _relay(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        member_reader, member_writer = await asyncio.open_connection(HOST, port)
        await asyncio.gather(_copy(reader, member_writer), _copy(member_reader, writer))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError), closing(writer):
        while data := await reader.read(CHUNK_BYTES):
            writer.write(data)
            await writer.drain()


def _connections_of(members: Sequence[LocalMember]) -> set[tuple[int, ...]]:
    """Return the local and remote port of each connection of the members. Source: proc_net(5)."""
    files = set().union(*map(_open_files, members))
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    return {
        tuple(int(address.partition(":")[2], 16) for address in row[1:3])
        for row in rows
        if f"socket:[{row[9]}]" in files  # column 9 is the inode
    }


def _open_files(member: LocalMember) -> set[str]:
    names = set()
    for descriptor in Path(f"/proc/{member.pid()}/fd").glob("*"):
        with suppress(OSError):  # closed meanwhile
            names.add(str(descriptor.readlink()))
    return names
