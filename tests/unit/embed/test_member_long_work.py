"""Long work of real connections: whose share it takes, and that it releases what it holds."""

import asyncio
import contextlib
import gc
import json
import random
from base64 import b64encode
from urllib.parse import urlsplit

import pytest

from kvorum.client import Client
from kvorum.embed import Member
from kvorum.mvcc import long_reads
from kvorum.proto.rpc_pb2 import RangeRequest
from kvorum.rpc.gateway import stream
from kvorum.server.scheduling import time_budget
from kvorum.server.scheduling.time_budget import IN_PROCESS, Background
from tests.support.seeds import SEED
from tests.support.server.members import put_nowait
from tests.support.waiting import async_wait_until
from tests.unit.embed.test_member_range_stream import ALL, config_of

KEYS = 1500


@pytest.fixture
async def member(tmp_path):
    async with Member(config_of(tmp_path)) as member:
        puts = (put_nowait(member.server, b"k%04d" % n, bytes(500)) for n in range(KEYS))
        await asyncio.gather(*puts)
        yield member


async def post(member, path, body):
    """Send a request to the gateway on a new connection, and return the response."""
    url = urlsplit(member.client_urls[0])
    reader, writer = await asyncio.open_connection(url.hostname, url.port)
    with contextlib.closing(writer):
        head = f"POST /v3/{path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n"
        writer.write(f"{head}content-length: {len(body)}\r\n\r\n{body}".encode())
        return await reader.read()


def range_body(limit):
    everything = b64encode(b"\0").decode()
    return json.dumps({"key": everything, "range_end": everything, "limit": limit})


async def test_each_connection_owns_all_of_its_long_work(member, monkeypatch):
    owners, add = [], time_budget._Budget.add
    monkeypatch.setattr(
        time_budget._Budget, "add", lambda *args: (owners.append(args[2]), add(*args))
    )
    monkeypatch.setattr(stream, "STEP_S", -1)

    async def over_grpc():
        async with Client(member.client_urls) as client:

            async def streamed():
                return [chunk async for chunk in client.kv.range_stream(ALL)]

            await asyncio.gather(client.kv.range(ALL), streamed(), streamed())

    seen = set()
    for work in (
        over_grpc,
        over_grpc,
        lambda: post(member, "kv/range", range_body(0)),
        lambda: post(member, "lease/keepalive", '{"ID":1}' * 10),
    ):
        owners.clear()
        await work()
        (owner,) = {one for one in owners if not isinstance(one, Background)}
        assert owner not in {*seen, IN_PROCESS}
        seen.add(owner)


async def test_watches_of_each_connection_have_their_own_share_of_catch_up(member):
    connections = member.server.state.hub._connections
    async with (
        Client(member.client_urls) as first,
        Client(member.client_urls) as second,
        first.watch(b"a"),
        second.watch(b"a"),
    ):
        await async_wait_until(lambda: len(connections) == 2)
    await async_wait_until(lambda: not connections)


@pytest.mark.slow
async def test_cancelled_and_failed_reads_leave_no_pin_and_no_buffer(member, monkeypatch):
    monkeypatch.setattr(long_reads, "HELD_BYTES_MAX", 100_000)
    rng, reads, store = random.Random(SEED), member.server.reads.long, member.server.state.store

    async def read(client):
        limit, revision = KEYS - rng.randrange(3), rng.choice((0, 0, 0, 10**9))
        if rng.random() < 0.3:
            return await post(member, "kv/range", range_body(limit))
        request = RangeRequest(key=b"k", range_end=b"l", limit=limit, revision=revision)
        return await client.kv.range(request)

    gc.disable()
    try:
        for _ in range(8):
            async with Client(member.client_urls) as client:
                tasks = [asyncio.ensure_future(read(client)) for _ in range(8)]
                await async_wait_until(
                    lambda tasks=tasks: reads.held_bytes or all(task.done() for task in tasks)
                )
                for task in tasks:
                    for _ in range(rng.randrange(30)):
                        await asyncio.sleep(0)
                    if rng.random() < 0.7:
                        task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
        await async_wait_until(lambda: not (len(reads) or reads.held_bytes or store.pins))
    finally:
        gc.enable()
