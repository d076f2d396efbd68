"""A running member copes with a killed worker and with `ulimit -v`."""

import os
import signal
from pathlib import Path

import pytest

from kvorum.client import Client
from kvorum.errors import KvorumError
from tests.support.calls import Calls
from tests.support.servers import start_server, workers_of
from tests.support.waiting import async_wait_until

DEADLINE_S = 30.0
READERS = "etcd_mvcc_db_open_read_transactions"


async def test_view_of_a_killed_worker_is_released() -> None:
    with start_server() as server, Calls(server.target) as calls:
        for _ in range(60):  # more than the buffers on the way take
            calls.put(b"key", bytes(1_000_000))
        async with Client([server.target]) as client:
            parts = aiter(client.maintenance.snapshot())
            await anext(parts)
            assert server.metric(READERS) == 2
            (worker,) = workers_of(server.pid, "kvorum.server.workers.snapshot")
            os.kill(worker, signal.SIGKILL)
            with pytest.raises(KvorumError, match="exited with code -9"):
                _ = [part async for part in parts]
        await async_wait_until(lambda: server.metric(READERS) == 1)


async def test_address_space_limit_allows_start_defrag_and_snapshot(tmp_path: Path) -> None:
    with start_server(data_dir=tmp_path / "data") as server:
        with Calls(server.target) as calls:
            calls.put(b"key", b"value")
        server.command = ["sh", "-c", f'ulimit -v {4 << 20}; exec "$@"', "-", *server.command]
        server.restart()
        async with Client([server.target]) as client:
            await client.maintenance.defragment(timeout_s=DEADLINE_S)
            assert [part async for part in client.maintenance.snapshot()]
            assert (await client.kv.get(b"key")).kvs[0].value == b"value"
