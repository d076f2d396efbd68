"""TLS without certificate verification (`ClientOptions.verify_tls=False`).

grpcio cannot skip verification. So it connects in plaintext to a local socket, and a tunnel
forwards the bytes to the member over Python's `ssl`:

    gRPC ── abstract Unix socket ── TlsTunnel ── TLS ── member

Anyone who connects to that socket would act with our client certificate, so the tunnel checks
SO_PEERCRED and accepts only this process.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import struct
from typing import TYPE_CHECKING, Final

from kvorum.client.calls.endpoint import Endpoint

if TYPE_CHECKING:
    import ssl

CHUNK_BYTES: Final = 65_536
_CREDENTIALS: Final = struct.Struct("3i")
"""pid, uid and gid. Source: unix(7), SO_PEERCRED."""


class TlsTunnel:
    """A local plaintext-to-TLS tunnel to one endpoint."""

    def __init__(self, endpoint: Endpoint, context: ssl.SSLContext) -> None:
        context.set_alpn_protocols(["h2"])
        self._endpoint, self._context = endpoint, context
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.bind("")  # autobind to a free abstract name
        self._socket.listen()
        self.target = f"unix-abstract:{self._socket.getsockname()[1:].decode()}"
        """The target that gRPC dials."""
        self.problem = ""
        """Why the last connection attempt failed."""
        self._connections: set[asyncio.Task[None]] = set()
        self._accepting = asyncio.create_task(self._accept(), name="kvorum-unverified")

    async def close(self) -> None:
        tasks = (self._accepting, *self._connections)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._socket.close()

    async def _accept(self) -> None:
        self._socket.setblocking(False)
        while True:
            connection, _ = await asyncio.get_running_loop().sock_accept(self._socket)
            if not _is_ours(connection):
                connection.close()
                continue
            task = asyncio.create_task(self._connect(connection), name="kvorum-unverified")
            self._connections.add(task)
            task.add_done_callback(self._connections.discard)

    async def _connect(self, connection: socket.socket) -> None:
        """Copy bytes in both directions until either side closes."""
        near = await asyncio.open_unix_connection(sock=connection)
        try:
            far = await self._dial()
        except OSError as error:  # includes handshake errors
            self.problem = self._describe(error)
            near[1].close()
            return
        self.problem = ""
        ways = (_copy(near[0], far[1]), _copy(far[0], near[1]))
        try:
            tasks = [asyncio.create_task(way, name="kvorum-unverified") for way in ways]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            near[1].close()
            far[1].close()

    async def _dial(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        address = self._endpoint.address
        if self._endpoint.target.startswith("unix:"):
            return await asyncio.open_unix_connection(
                address, ssl=self._context, server_hostname="localhost"
            )
        host, _, port = address.rpartition(":")
        return await asyncio.open_connection(host.strip("[]"), int(port), ssl=self._context)

    def _describe(self, error: OSError) -> str:
        """Word the error as gRPC does, since callers translate that wording to Go's."""
        if isinstance(error, ConnectionRefusedError):
            reason = os.strerror(errno.ECONNREFUSED)
            return f"ipv4:{self._endpoint.address}: Failed to connect to remote host: {reason}"
        return str(error)


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(CHUNK_BYTES):
        writer.write(data)
        await writer.drain()


def _is_ours(connection: socket.socket) -> bool:
    raw = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(raw)[0]) == os.getpid()
