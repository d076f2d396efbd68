"""Clients of a realistic cluster that write and watch in the background, by host name."""

import asyncio
import itertools
import threading
import time
from collections import Counter
from collections.abc import Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from kvorum.client import Client, ClientOptions
from kvorum.errors import WireError
from tests.support.cluster import Cluster
from tests.support.waiting import TIMEOUT_S, wait_until

PREFIX, PREFIX_END = b"load/", b"load0"
VALUE = bytes(256)
PUTS_IN_FLIGHT_MAX = 1000
"""Of one writer. Beyond it, a slow member lowers the rate."""
OPTIONS = ClientOptions(timeout_s=TIMEOUT_S)
"""Longer than a member's own timeout, so that the member decides whether a request fails."""


@dataclass(slots=True)
class Writer:
    """Puts new keys at a steady rate, without waiting for the responses."""

    client: Client
    per_s: float
    acknowledged: dict[bytes, int] = field(default_factory=dict)
    """The revision of each key."""
    errors: Counter[str] = field(default_factory=Counter)
    longest_s: float = 0.0
    is_stopping: bool = False

    async def run(self, name: bytes) -> None:
        slots, due_s = asyncio.Semaphore(PUTS_IN_FLIGHT_MAX), time.monotonic()
        async with asyncio.TaskGroup() as puts:
            for number in itertools.count():
                # What is more than 0.1 s overdue is dropped, not sent as a burst.
                due_s = max(due_s + 1 / self.per_s, time.monotonic() - 0.1)
                await asyncio.sleep(due_s - time.monotonic())
                await slots.acquire()
                if self.is_stopping:
                    return
                put = puts.create_task(self._put(b"%s%s/%d" % (PREFIX, name, number)))
                put.add_done_callback(lambda _: slots.release())

    def wait_progress(self, count: int = 20) -> None:
        """Wait until `count` more puts are acknowledged."""
        goal = len(self.acknowledged) + count
        wait_until(
            lambda: len(self.acknowledged) >= goal,
            lambda: f"no progress through {self.client.endpoints}: {self.errors}",
        )

    async def _put(self, key: bytes) -> None:
        started_s = time.monotonic()
        try:
            self.acknowledged[key] = (await self.client.kv.put(key, VALUE)).header.revision
        except WireError as error:
            self.errors[str(error)] += 1
        self.longest_s = max(self.longest_s, time.monotonic() - started_s)


class Load:
    """Runs clients on an event loop in a thread that resolves the cluster's names."""

    def __init__(self, cluster: Cluster, loop: asyncio.AbstractEventLoop) -> None:
        self.cluster = cluster
        self.writers: list[Writer] = []
        self._loop = loop
        self._clients: list[Client] = []
        self._writing: dict[Client, Future[None]] = {}
        self._watches: dict[Client, tuple[Future[None], list[tuple[bytes, int]]]] = {}

    def spawn[T](self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop)

    def call[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return self.spawn(coroutine).result()

    def client(self, *indexes: int) -> Client:
        """Return a new client of these members, for use in `call` and `spawn`."""
        endpoints = [self.cluster.endpoints[index] for index in indexes]
        self._clients.append(Client(endpoints, options=OPTIONS))
        return self._clients[-1]

    def write(self, *indexes: int, per_s: float) -> Writer:
        """Start a writer with these members as its endpoints."""
        self.writers.append(writer := Writer(self.client(*indexes), per_s))
        self._writing[writer.client] = self.spawn(writer.run(b"%d" % len(self.writers)))
        return writer

    def wait_writes(self) -> None:
        """Wait until each writer that has a running member makes progress."""
        running = {self.cluster.endpoints[index] for index in self.cluster.running()}
        for writer in self.writers:
            if running.intersection(writer.client.endpoints):
                writer.wait_progress()

    def watch(self, *indexes: int) -> list[tuple[bytes, int]]:
        """Watch the writers' keys from the first revision on; `check` compares the events.

        Returns:
            The key and revision of each event. The list grows.
        """
        client, events = self.client(*indexes), []

        async def collect() -> None:
            async with client.watch(PREFIX, PREFIX_END, start_revision=1) as watcher:
                async for response in watcher:
                    events.extend((one.kv.key, one.kv.mod_revision) for one in response.events)

        self._watches[client] = self.spawn(collect()), events
        return events

    def abandon(self, index: int) -> None:
        """Cancel the writers and watches that have no other member than this one."""
        for client in self._clients:
            if client.endpoints == (self.cluster.endpoints[index],):
                if client in self._writing:
                    self._writing.pop(client).cancel()
                if client in self._watches:
                    self._watches.pop(client)[0].cancel()

    def stop_writers(self) -> None:
        """Return when every put has succeeded or failed."""
        for writer in self.writers:
            writer.is_stopping = True
        for writing in self._writing.values():
            writing.result()

    def check(self) -> None:
        """Stop writing. The running members have every acknowledged put, and so has each watch."""
        self.stop_writers()
        running = self.cluster.running()
        client = self.client(*running)
        self.cluster.wait_equal_hashes(running)
        rows = self.call(client.kv.get(PREFIX, PREFIX_END, keys_only=True)).kvs
        stored = sorted(((row.key, row.mod_revision) for row in rows), key=lambda row: row[1])
        acknowledged = {put for writer in self.writers for put in writer.acknowledged.items()}
        assert acknowledged
        assert not acknowledged - set(stored)
        watches = self._watches.values()
        wait_until(
            lambda: all(len(events) >= len(stored) or task.done() for task, events in watches),
            lambda: f"the watches have {[len(events) for _, events in watches]} of {len(stored)}",
        )
        for task, events in watches:
            assert not task.done(), task.exception()
            # A put that has timed out may still be applied.
            assert events[: len(stored)] == stored

    async def close(self) -> None:
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for client in self._clients:
            await client.close()
        await self._loop.shutdown_default_executor()


@contextmanager
def start_load(cluster: Cluster) -> Iterator[Load]:
    assert cluster.hosts is not None
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    cluster.hosts.run(thread.start)
    load = Load(cluster, loop)
    try:
        yield load
    finally:
        load.call(load.close())
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
