"""The way to a member whose certificate is not checked."""

from __future__ import annotations

import asyncio
import subprocess
import sys

from kvorum.client.calls.endpoint import parse_endpoint
from kvorum.client.calls.tls import TlsOptions, load_context
from kvorum.client.calls.unverified import TlsTunnel

CONNECT = """
import socket, sys
client = socket.socket(socket.AF_UNIX)
client.settimeout(10)
client.connect("\\0" + sys.argv[1])
print(client.recv(1))
"""


async def test_another_process_is_not_let_in() -> None:
    """It would speak with our certificate."""
    dialled = asyncio.Event()
    async with await asyncio.start_server(lambda *_: dialled.set(), "127.0.0.1", 0) as member:
        port = member.sockets[0].getsockname()[1]
        endpoint = parse_endpoint(f"https://127.0.0.1:{port}")
        passage = TlsTunnel(endpoint, load_context(TlsOptions(), verify=False))
        name = passage.target.removeprefix("unix-abstract:")
        try:
            command = [sys.executable, "-c", CONNECT, name]
            answer = await asyncio.to_thread(subprocess.check_output, command)
            assert answer == b"b''\n"  # the connection was closed
            assert not dialled.is_set()
            _, writer = await asyncio.open_unix_connection(f"\0{name}")
            await asyncio.wait_for(dialled.wait(), 10)
            writer.close()
        finally:
            await passage.close()
