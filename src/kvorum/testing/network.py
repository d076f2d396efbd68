"""TCP relays for the peer ports, which partition a cluster without privileges.

A relay looks up which process has dialed it in /proc, so it need not understand the traffic.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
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
        self._connections: dict[asyncio.Task[None], tuple[LocalMember, int]] = {}
        """The member that each connection leads to, and the port that it comes from."""
        self._isolated: Sequence[LocalMember] = ()

    async def add(self, member: LocalMember, port: int) -> None:
        accept = partial(self._accept, member, port)
        self._servers.append(await asyncio.start_server(accept, HOST, member.peer_port))

    async def isolate(self, members: Sequence[LocalMember]) -> None:
        """Close and refuse the connections between `members` and the others."""
        self._isolated = members
        await stop(*[task for task, ends in self._connections.items() if self._is_cut(*ends)])

    async def close(self) -> None:
        for server in self._servers:
            server.close()
        await stop(*self._connections)

    def _is_cut(self, target: LocalMember, source_port: int) -> bool:
        if not self._isolated:
            return False
        socket = _socket_name(source_port, target.peer_port)
        is_from_isolated = any(socket in _open_files(member) for member in self._isolated)
        return socket is None or is_from_isolated != (target in self._isolated)

    def _accept(
        self,
        target: LocalMember,
        port: int,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        peer = writer.get_extra_info("peername")
        if peer is None or self._is_cut(target, peer[1]):
            writer.transport.abort()
            return
        task = asyncio.create_task(_relay(port, reader, writer))
        self._connections[task] = target, peer[1]
        task.add_done_callback(self._connections.pop)
        task.add_done_callback(lambda _: writer.close())


async def _relay(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        member_reader, member_writer = await asyncio.open_connection(HOST, port)
        await asyncio.gather(_copy(reader, member_writer), _copy(member_reader, writer))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError), closing(writer):
        while data := await reader.read(CHUNK_BYTES):
            writer.write(data)
            await writer.drain()


def _socket_name(local_port: int, remote_port: int) -> str | None:
    """Return what a descriptor of this connection links to. Source: proc_net(5)."""
    for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
        fields = line.split()
        ports = [int(address.partition(":")[2], 16) for address in fields[1:3]]
        if ports == [local_port, remote_port] and fields[9] != "0":
            return f"socket:[{fields[9]}]"
    return None


def _open_files(member: LocalMember) -> set[str]:
    names = set()
    for descriptor in Path(f"/proc/{member.pid()}/fd").glob("*"):
        with suppress(OSError):  # closed meanwhile
            names.add(str(descriptor.readlink()))
    return names
