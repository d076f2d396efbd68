"""A worker's output, read through a real socket, against the bytes that were written."""

import asyncio
import socket
from random import Random

import pytest

from kvorum.server.workers.output import WorkerOutput
from tests.support.seeds import SEED

RECEIVE_BYTES_MAX = 256 * 1024


@pytest.mark.parametrize("seed", range(SEED, SEED + 10))
async def test_reads_return_the_output_in_order_and_the_buffer_is_bounded(seed: int) -> None:
    random = Random(seed)
    data, buffer_bytes = random.randbytes(random.randrange(3 << 20)), random.choice((1, 100_000))
    output, (ours, theirs) = WorkerOutput(buffer_bytes), socket.socketpair()
    transport, _ = await asyncio.get_running_loop().connect_accepted_socket(lambda: output, ours)

    def write() -> None:
        with theirs:
            theirs.sendall(data)

    writing, at = asyncio.ensure_future(asyncio.to_thread(write)), 0
    while at <= len(data):
        size = random.choice((0, 1, 1000, 99_999, 700_000))
        reading = asyncio.ensure_future(output.read(size))
        for _ in range(random.randrange(4)):
            await asyncio.sleep(0)
        if random.random() < 0.3 and reading.cancel():
            await asyncio.wait([reading])
            continue
        assert await reading == data[at : at + size]
        at += size
        for _ in range(random.randrange(20)):
            await asyncio.sleep(0)
        assert output._size < 700_000 + RECEIVE_BYTES_MAX
    assert await output.read(1) == b""
    await writing
    transport.close()
