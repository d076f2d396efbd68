"""However a long read or a watch ends, it leaves nothing for the garbage collector."""

import asyncio
import gc
from contextlib import aclosing, suppress

import pytest

from kvorum.errors import FutureRevisionError, StoppedError
from kvorum.mvcc.range_stream import RangeChunks
from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest, TxnRequest, WatchRequest
from kvorum.server.scheduling import time_budget
from kvorum.server.scheduling.long_reads import await_response

PAST = {"key": b"k", "range_end": b"l", "revision": 20, "serializable": True}


def long_range(server):
    time_budget.call_in_turn(lambda: None)  # a list joins long work
    return server.api.range(RangeRequest(**PAST))


async def complete_range(server):
    with await long_range(server).start(streamed=True) as response:
        bytes(response)


async def failed_range(server):
    asyncio.get_running_loop().call_soon(server.reads.long.stop, StoppedError())
    with suppress(StoppedError):
        await await_response(long_range(server))


async def failed_txn(server):
    request = TxnRequest(success=[{"request_range": PAST | {"revision": 99}}])
    with suppress(FutureRevisionError):
        await await_response(server.api.txn(request, b""))


async def interrupted_range_stream(server):
    async with aclosing(server.api.range_stream(RangeRequest(**PAST))) as chunks:
        await anext(chunks)


class Sink:
    def __init__(self, server):
        self.stream = server.api.new_watch_stream(self)

    def send(self, _):
        return True

    send_parts = send


async def closed_watch(server):
    stream = Sink(server).stream
    stream.handle(WatchRequest(create_request={"key": b"k1", "start_revision": 1}))
    stream.close()


@pytest.mark.parametrize(
    "call", [complete_range, failed_range, failed_txn, interrupted_range_stream, closed_watch]
)
async def test_ended_read_leaves_no_reference_cycle(server, call):
    puts = [PutRequest(key=b"k%d" % number) for number in range(30)]
    await asyncio.gather(*(server.api.put(put, put.SerializeToString()) for put in puts))
    while gc.collect():
        pass
    gc.disable()
    try:
        await call(server)
        await time_budget.next_turn()
        # Closing a generator breaks its cycle, which the collector then does not count.
        assert not any(type(one) is RangeChunks for one in gc.get_objects(0))
        assert gc.collect() == 0
    finally:
        gc.enable()
