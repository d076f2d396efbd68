"""Processes beside a member, as the member sees them."""

import asyncio
import gc
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import pytest
import uvloop

from kvorum.errors import StatusError
from kvorum.server.workers.pool import DatabaseWorkers
from kvorum.storage.backend import Backend
from tests.support.waiting import async_wait_until

NUMBERS = 60


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
@pytest.mark.slow
def test_cancelled_worker_closes_no_foreign_descriptor(
    tmp_path: Path, run: Callable[[Any], Any]
) -> None:
    """A client that left in the wrong moment once took the database's file from its member."""

    async def give_up(workers: DatabaseWorkers, turns: int) -> None:
        running = asyncio.ensure_future(workers.run("this"))
        for _ in range(turns):
            await asyncio.sleep(0)
        running.cancel()
        for _ in range(3):
            await asyncio.sleep(0)  # the loop closes what it has
        files = [os.open(os.devnull, os.O_RDONLY) for _ in range(NUMBERS)]
        with suppress(asyncio.CancelledError, StatusError):
            await running
        del running
        gc.collect()
        for file in files:
            os.fstat(file)
            os.close(file)

    async def give_up_often() -> None:
        with Backend.open(tmp_path / "db", fsync=False) as backend:
            for turns in range(8):
                await give_up(DatabaseWorkers(backend), turns)

    run(give_up_often())


async def test_cancellation_while_a_worker_ends_still_cleans_up(backend: Backend) -> None:
    workers = DatabaseWorkers(backend)
    with TemporaryFile() as copy:
        running = asyncio.ensure_future(workers.run("kvorum.server.workers.defrag", copy.fileno()))
        await async_wait_until(lambda: workers._running)
    [process] = workers._running
    while not running.done():
        running.cancel()
        await asyncio.sleep(0)
    assert (process.stdin.closed, process.stderr.closed) == (True, True)
    await async_wait_until(lambda: process.returncode is not None)
    assert backend.open_readers() == 1
