"""Watches that resume at different revisions, as when clients reconnect after a restart.

    python -m bench.resume [--watches 400] [--rounds 5] [NAME[=COMMAND]...]

The servers are those of `bench.production`.
"""

import argparse
import asyncio
import os
import tempfile
import time
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from random import Random

from tests.support.certificates import Certificates
from tests.support.servers import Server, is_healthy
from tests.support.waiting import wait_until

from bench.arguments import between, run
from bench.members import new_server
from bench.relist import cpu_s
from bench.results import Figures
from bench.rounds import compare
from kvorum.client import Client, Watcher, op_put, prefix_range

HISTORIES = {"240 MB of 4 kB values": (60_000, 4_000), "50 MB of 200 B values": (250_000, 200)}
"""Puts, and the bytes of each."""
PUTS_PER_TXN, KEYS, WRITERS = 50, 5_000, 8
WRITES_PER_S = 250
SPARSE_WATCHES = 1_000
DEADLINE_S = 600


def busy_key(number: int) -> bytes:
    return b"/pods/%d" % (number % KEYS)


async def write_history(client: Client, puts: int, value: bytes) -> int:
    """Return the last revision."""
    firsts = iter(range(0, puts, PUTS_PER_TXN))

    async def write() -> None:
        for first in firsts:
            keys = map(busy_key, range(first, first + PUTS_PER_TXN))
            await client.kv.txn().then(*(op_put(key, value) for key in keys)).commit()

    await asyncio.gather(*(write() for _ in range(WRITERS)))
    return (await client.kv.get(b"/")).header.revision


async def write_steadily(client: Client, value: bytes) -> None:
    began_s = time.monotonic()
    for number in count():
        await asyncio.sleep(began_s + number / WRITES_PER_S - time.monotonic())
        await client.kv.put(busy_key(number), value)


async def resume(server: Server, client: Client, starts: list[int], kind: str) -> Figures:
    """Watch a quiet key or prefix from each revision, until each has a change from the present."""
    keys = [b"/%b/%d/" % (kind.encode(), number) for number in range(len(starts))]
    for key in keys:
        await client.kv.put(key)

    async def first_event(watcher: Watcher) -> None:
        async for response in await stack.enter_async_context(watcher):
            if response.events:
                return

    async with Client([server.target]) as watching, AsyncExitStack() as stack:
        began_s, began_cpu_s = time.monotonic(), cpu_s(server)[0]
        ranges = map(prefix_range, keys) if kind == "prefixes" else ((key, b"") for key in keys)
        watchers = (
            watching.watch(*watched, start_revision=start)
            for watched, start in zip(ranges, starts, strict=True)
        )
        await asyncio.wait_for(asyncio.gather(*map(first_event, watchers)), DEADLINE_S)
        return {"time, s": time.monotonic() - began_s, "CPU, s": cpu_s(server)[0] - began_cpu_s}


async def catch_up(server: Server, events: int) -> Figures:
    """Watch single keys from the first revision, until each has had its share of the history."""

    async def read(watcher: Watcher) -> None:
        left = events
        async for response in await stack.enter_async_context(watcher):
            if (left := left - len(response.events)) <= 0:
                return

    keys = map(busy_key, range(0, KEYS, KEYS // SPARSE_WATCHES))
    async with Client([server.target]) as watching, AsyncExitStack() as stack:
        began_s, began_cpu_s = time.monotonic(), cpu_s(server)[0]
        watchers = (watching.watch(key, start_revision=1) for key in keys)
        await asyncio.wait_for(asyncio.gather(*map(read, watchers)), DEADLINE_S)
        return {"time, s": time.monotonic() - began_s, "CPU, s": cpu_s(server)[0] - began_cpu_s}


async def run_history(server: Server, puts: int, value: bytes, watches: int) -> Figures:
    figures: Figures = {}
    async with Client([server.target]) as client:
        last = await write_history(client, puts, value)
        starts = [2 + number * (last - 2) // watches for number in range(watches)]
        Random(1).shuffle(starts)
        async with asyncio.TaskGroup() as tasks:
            writer = tasks.create_task(write_steadily(client, value))
            for kind in ("keys", "prefixes"):
                found = await resume(server, client, starts, kind)
                figures |= {f"{kind}: {figure}": number for figure, number in found.items()}
            found = await catch_up(server, puts // KEYS)
            figures |= {f"sparse: {figure}": number for figure, number in found.items()}
            writer.cancel()
    return figures


def measure(_: Path, command: str, __: Certificates, chosen: argparse.Namespace) -> Figures:
    figures: Figures = {}
    for name, (puts, value_bytes) in HISTORIES.items():
        with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory:
            server = new_server(command, directory)
            server.start()
            try:
                wait_until(lambda port=server.client_port: is_healthy(port), server.log_text)
                value = os.urandom(value_bytes)
                found = asyncio.run(run_history(server, puts, value, chosen.watches))
            finally:
                server.kill9()
        figures |= {f"{name}, {figure}": number for figure, number in found.items()}
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.resume", description=__doc__)
    parser.add_argument("servers", nargs="*", default=["stock 3.6", "pure"])
    parser.add_argument("--watches", type=between(1, 100_000), default=400)
    compare(parser, measure)


if __name__ == "__main__":
    run(main)
