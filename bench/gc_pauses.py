"""The CPU time of a member's full garbage collection, as its state grows after the start."""

import asyncio
import gc
import statistics
import tempfile
import time

import uvloop
from tests.support.bare_clients import Http2
from tests.support.servers import free_port

from kvorum.embed import Config, Member
from kvorum.logs.logger import Logger
from kvorum.mvcc.gc_untrack import untrack
from kvorum.proto.rpc_pb2 import PutRequest, WatchRequest
from kvorum.rpc.grpc.frames import frame
from kvorum.runtime import garbage

KEYS = 1_000_000
COUNT = 100_000
BATCH = 1000


def report(state: str) -> None:
    def pause_ms() -> float:
        start_s = time.thread_time()
        gc.collect()
        garbage.trim_heap()
        return 1000 * (time.thread_time() - start_s)

    pauses = [pause_ms() for _ in range(5)]
    print(f"{state:32} median {statistics.median(pauses):5.1f} ms, first {pauses[0]:5.1f} ms")


def fill_raft_log(port: int) -> None:
    put = PutRequest(key=b"k")
    with Http2(port, None) as client:
        for _ in range(COUNT // BATCH):
            for stream in [client.start("KV.Put", put) for _ in range(BATCH)]:
                client.wait(stream)


def create_watchers(client: Http2) -> None:
    for start in range(0, COUNT, BATCH):
        keys = (b"w%d" % number for number in range(start, start + BATCH))
        requests = (WatchRequest(create_request={"key": key}).SerializeToString() for key in keys)
        client.wait(client.start("Watch.Watch", b"".join(map(frame, requests))), for_end=False)
    client.call("Maintenance.Status")


async def main(data_dir: str) -> None:
    port = free_port()
    config = Config(
        data_dir=data_dir,
        listen_client_urls=(f"http://127.0.0.1:{port}",),
        listen_peer_urls=("http://127.0.0.1:0",),
        snapshot_catchup_entries=COUNT,
        snapshot_count=2 * COUNT,
        unsafe_no_fsync=True,
    )
    async with Member(config, Logger(lambda _: None)) as member:
        state = member.server.state
        report("empty")
        for start in range(0, KEYS, BATCH):
            writer = state.store.begin()
            for number in range(start, start + BATCH):
                writer.put(b"/registry/pods/%09d" % number, b"v", 0)
            writer.end()
            await asyncio.sleep(0.001)
        untrack(state.store.index)
        report(f"{KEYS:,} keys")
        await asyncio.to_thread(fill_raft_log, port)
        report(f"and {COUNT:,} Raft log entries")
        for lease_id in range(1, COUNT + 1):
            state.lessor.grant(lease_id, 3600)
            writer = state.store.begin()
            writer.put(b"/registry/pods/%09d" % lease_id, b"v", lease_id)
            writer.end()
        report(f"and {COUNT:,} leases")
        with Http2(port, None) as client:
            await asyncio.to_thread(create_watchers, client)
            report(f"and {state.hub.statistics().watchers:,} watchers")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        uvloop.run(main(folder))
