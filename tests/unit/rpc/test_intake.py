"""Bursts of requests, on a clock that advances by a fixed amount for each slice of input."""

import asyncio
import itertools
from random import Random

import pytest

from kvorum.rpc import listener as module
from kvorum.rpc.intake import INTAKE_S
from tests.seeds import seeds
from tests.unit.rpc.peer import DATA, ECHO, LATER, grpc_frame
from tests.unit.rpc.test_listener import greet, serving
from tests.waiting import TIMEOUT_S

SLICE_BYTES, SLICES = 200, 2


@pytest.fixture(autouse=True)
def slow_member(monkeypatch):
    monkeypatch.setattr(module, "SLICE_BYTES", SLICE_BYTES)
    monkeypatch.setattr(module, "monotonic_s", itertools.count(0, 0.6 * INTAKE_S).__next__)


async def test_burst_is_spread_over_iterations_and_holds_up_no_other_connection():
    async with serving() as (methods, _, connect), asyncio.timeout(TIMEOUT_S):
        flood, other = await greet(connect), await greet(connect)
        requests = [flood.raw.request(2 * number + 1, LATER) for number in range(1000)]
        flood.send(b"".join(requests))
        other.send(other.raw.request(1, ECHO, bytes(3 * SLICE_BYTES)))
        await other.read_until(DATA)
        assert len(methods.futures) < len(requests) / 2
        while (before := len(methods.futures)) < len(requests):
            await asyncio.sleep(0)
            assert len(methods.futures) - before <= SLICES * SLICE_BYTES / len(requests[-1]) + 1
        flood.writer.transport.abort()


async def test_every_request_of_random_bursts_is_answered_in_order():
    async def run(client, rng):
        for streams in (range(1, 40, 2), range(41, 80, 2)):
            keys = {stream: rng.randbytes(rng.choice((1, 100, 1000))) for stream in streams}
            data = b"".join(client.raw.request(stream, ECHO, key) for stream, key in keys.items())
            while data:
                size = rng.choice((5, 150, 5000))
                client.send(data[:size])
                data = data[size:]
                await asyncio.sleep(0)
            if rng.random() < 0.2:
                client.writer.transport.abort()
                return
            for stream, key in keys.items():
                assert (await client.read_until(DATA))[2:] == (stream, grpc_frame(key))

    for seed in seeds(5):
        async with serving() as (_, _, connect):
            clients = [await greet(connect) for _ in range(4)]
            await asyncio.gather(*(run(one, Random(seed * 4 + n)) for n, one in enumerate(clients)))
