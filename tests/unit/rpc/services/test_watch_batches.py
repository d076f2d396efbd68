"""Batched watch streams: the same responses in fewer writes, with backpressure."""

import random
from typing import Any

import grpc
import pytest

from kvorum.proto.rpc_pb2 import CompactionRequest, WatchCreateRequest, WatchRequest
from kvorum.rpc.grpc.metadata import Metadata
from kvorum.rpc.services.watch_batches import BATCH_BYTES_MAX, Batcher
from tests.support.calls import Calls
from tests.support.seeds import seeds
from tests.support.servers import start_server
from tests.support.waiting import async_wait_until

BUFFER_BYTES = 100_000


class Recorder:
    """A call whose client reads only when the test says so."""

    def __init__(self, *headers: tuple[bytes, bytes]) -> None:
        self.metadata = Metadata(list(headers))
        self.writes: list[bytes] = []
        self.unread_bytes = 0

    def send(self, frames: bytes) -> bool:
        self.writes.append(frames)
        self.unread_bytes += len(frames)
        return self.unread_bytes <= BUFFER_BYTES

    def send_parts(self, parts: list[bytes]) -> bool:
        return self.send(b"".join(parts))


async def test_response_in_parts_follows_the_batch() -> None:
    batcher = Batcher()
    call: Any = Recorder((b"kvorum-batch", b"true"))
    send = batcher.sender(call)
    send(b"a")
    send(b"b")
    batcher.send_parts(call, [b"c", b"d"])
    send(b"e")
    batcher.flush()
    assert b"".join(call.writes) == b"abcde"


async def test_batching_needs_the_metadata_and_ends_with_a_quiet_interval() -> None:
    batcher = Batcher()
    calls: list[Any] = [Recorder(), Recorder((b"kvorum-batch", b"true"))]
    senders = [batcher.sender(call) for call in calls]
    for frame in (b"a", b"b", b"c"):
        assert all(send(frame) for send in senders)
    assert [call.writes for call in calls] == [[b"a", b"b", b"c"], [b"a"]]
    await async_wait_until(lambda: len(calls[1].writes) >= 2)
    batcher.flush()
    senders[1](b"d")
    assert calls[1].writes == [b"a", b"bc", b"d"]


async def test_batches_keep_the_order_and_are_bounded_for_a_slow_client() -> None:
    for seed in seeds(20):
        rng, batcher = random.Random(seed), Batcher()
        call: Any = Recorder((b"kvorum-batch", b"true"))
        send, has_room, sent = batcher.sender(call), True, bytearray()
        size_max = rng.choice([5_000, 2 * BATCH_BYTES_MAX])
        for _ in range(300):
            if rng.random() < 0.01:
                call.unread_bytes, has_room = 0, True
            elif rng.random() < 0.3:
                batcher.flush()
            elif has_room:
                sent += (frame := rng.randbytes(rng.randrange(1, size_max)))
                has_room = send(frame)
            assert call.unread_bytes <= BUFFER_BYTES + BATCH_BYTES_MAX + 2 * size_max
        batcher.flush()
        assert b"".join(call.writes) == sent


def test_batched_watch_loses_nothing_to_compactions_or_to_stop() -> None:
    with start_server() as server, Calls(server.target) as calls:
        create = WatchRequest(create_request=WatchCreateRequest(key=b"key"))
        watch = calls.watch_call(iter([create]), metadata=[("kvorum-batch", "true")], timeout=60)
        assert next(watch).created
        written = []
        for _ in range(50):
            written.append(calls.put(b"key").header.revision)
            calls.compact_call(CompactionRequest(revision=written[-1]))
        server.terminate()
        assert [next(watch).events[0].kv.mod_revision for _ in written] == written
        with pytest.raises(grpc.RpcError):
            next(watch)
