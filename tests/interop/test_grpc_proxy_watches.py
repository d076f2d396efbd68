"""The client's watches behind a gRPC proxy."""

import asyncio
from random import Random

import pytest

from kvorum.client import Client
from kvorum.client.calls.methods import WATCH
from kvorum.proto.rpc_pb2 import WatchRequest
from tests.interop.test_grpc_proxy import DEADLINE_S
from tests.support.proxy_processes import start_proxy
from tests.support.seeds import seeds
from tests.support.servers import Server, free_port
from tests.support.stock import require_stock_36

KEYS_COUNT = 30


@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
async def test_watches_that_start_together_get_their_own_events(server: Server, kind: str) -> None:
    """Stock's proxy confirms a coalesced watch at once, before those that wait for a member."""
    program = kind if kind == "kvorum" else str(require_stock_36().etcd)
    port = free_port()
    flags = f"--endpoints={server.target}", f"--advertise-client-url=127.0.0.1:{port}"
    with start_proxy("grpc-proxy", *flags, kind=program, port=port) as proxy:
        for seed in seeds(2):
            random = Random(seed)
            keys = [b"%d/%d" % (seed, number) for number in range(KEYS_COUNT)]
            async with asyncio.timeout(DEADLINE_S), Client(proxy.target) as client:
                start = (await client.kv.put(b"start")).header.revision + 1
                for key in random.sample(keys, KEYS_COUNT // 2):
                    await client.watch(key, start_revision=start).wait_created()
                watchers = {key: client.watch(key, start_revision=start) for key in keys}
                await asyncio.gather(*(one.wait_created() for one in watchers.values()))
                for key in keys:
                    await client.kv.put(key)
                seen = [(await anext(watchers[key])).events[0].kv.key for key in keys]
                assert seen == keys


@pytest.mark.parametrize("kind", ["kvorum", "stock3.6"])
async def test_resumed_watch_loses_no_event_beside_a_synced_one(server: Server, kind: str) -> None:
    """Stock's proxy coalesces the two as soon as a header shows the current revision."""
    program = kind if kind == "kvorum" else str(require_stock_36().etcd)
    port = free_port()
    flags = f"--endpoints={server.target}", f"--advertise-client-url=127.0.0.1:{port}"
    with start_proxy("grpc-proxy", *flags, kind=program, port=port) as proxy:
        async with (
            asyncio.timeout(DEADLINE_S),
            Client(server.target) as writer,
            Client(proxy.target) as client,
        ):
            for missed, value in (100, bytes(8_000)), (5_000, bytes(200)):
                key = b"%b/missed/%d" % (kind.encode(), missed)
                start = (await writer.kv.put(b"start")).header.revision + 1
                for _ in range(missed // 100):
                    await asyncio.gather(*(writer.kv.put(key, value) for _ in range(100)))
                await client.watch(key).wait_created()
                revisions: list[int] = []
                async for response in client.watch(key, start_revision=start):
                    if not revisions:
                        await writer.kv.put(key, b"last")
                    revisions += [event.kv.mod_revision for event in response.events]
                    assert response.header.revision == revisions[-1]
                    if response.events[-1].kv.value == b"last":
                        break
                assert revisions == list(range(start, start + missed + 1))


async def test_proxy_responds_to_new_watches_in_order(server: Server) -> None:
    """A rejection has no ID, so a client with several requests in flight goes by its position."""
    with start_proxy("grpc-proxy", f"--endpoints={server.target}") as proxy:
        async with asyncio.timeout(DEADLINE_S), Client(proxy.target) as client:
            stream, ends = await client.transport.open_stream(WATCH), [b"z", b"a"] * 20
            for end in ends:
                await stream.send(WatchRequest(create_request={"key": b"k", "range_end": end}))
            assert [(await stream.receive()).canceled for _ in ends] == [False, True] * 20
