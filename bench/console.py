"""`kvorum console` on a million keys, on stock etcd 3.6 and on Kvorum: `python -m bench.console`.

The keys have values of 128 bytes, under 20 prefixes with 50 longer ones each. A writer sends 200
puts a second on a fixed schedule, so a stall counts for every put that it delays. Its p99 is taken
alone, while a user browses (a click a second, starting at the first level in each round), and while
a search or the Space view runs, until it is cancelled at the end of the round. These alternate, and
the rounds are pooled. At the end, each scan reads all keys once at full speed.

The console has learned where keys are dense by then. What that costs, once, shows as the slowest
put while the first level is opened.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import statistics
import time
from collections.abc import Callable
from functools import partial
from itertools import cycle, islice
from random import Random

from tests.console.running import Console, start_console
from tests.servers import start_server
from tests.stock import require_stock_36

from kvorum.client import Client, op_put

QUOTA = "--quota-backend-bytes=8589934592"
PUTS_PER_S = 200
ROUND_S = 20
PREFIXES_COUNT, SUBPREFIXES_COUNT = 20, 50
TXN_KEYS = 125
VALUE = b"v" * 128
NAMES = [bytes(Random(seed).choices(range(97, 123), k=8)) for seed in range(SUBPREFIXES_COUNT)]
SCANS = {"search": ("search", {"text": "no such key"}), "Space": ("usage", {"depth": 2})}


async def fill(client: Client, count: int) -> None:
    keys = (
        b"/%b/%b/%07d" % (first, second, number)
        for first in NAMES[:PREFIXES_COUNT]
        for second in NAMES
        for number in range(count // PREFIXES_COUNT // SUBPREFIXES_COUNT)
    )

    async def write() -> None:
        while puts := [op_put(key, VALUE) for key in islice(keys, TXN_KEYS)]:
            await client.kv.txn().then(*puts).commit(timeout_s=None)

    await asyncio.gather(*(write() for _ in range(8)))


def idle(_: Console) -> None:
    time.sleep(ROUND_S)


def browse(console: Console) -> None:
    """Open the first level, and then in turn a prefix, a longer one and a key."""
    prefixes = cycle(console.call("children")["children"][:PREFIXES_COUNT])
    chosen = next(prefixes)
    for _ in range(ROUND_S):
        time.sleep(1)
        if chosen["is_prefix"]:
            chosen = console.call("children", prefix=chosen["path"])["children"][0]
        else:
            console.call("value", key=chosen["path"])
            chosen = next(prefixes)


def scan(name: str, rates: list[float], console: Console) -> None:
    """Run a scan for one round, and note its keys per second."""
    route, arguments = SCANS[name]
    begun_s, scanned = time.monotonic(), 0
    with console.open(f"/api/{route}", json.dumps(arguments).encode()) as response:
        for line in response:
            progress = json.loads(line)
            assert "error" not in progress, progress
            scanned = progress.get("scanned", scanned)
            if time.monotonic() - begun_s > ROUND_S:
                break
    rates.append(scanned / (time.monotonic() - begun_s))


def scan_at_full_speed(name: str, console: Console) -> None:
    route, arguments = SCANS[name]
    console.call(route, fast=True, **arguments)


async def put_latencies(
    client: Client, console: Console, work: Callable[[Console], None]
) -> list[float]:
    """The latency of each put that was due while `work` ran."""

    async def put() -> float:
        sent_s = time.monotonic()
        await client.kv.put(b"writer", VALUE, timeout_s=None)
        return time.monotonic() - sent_s

    working = asyncio.create_task(asyncio.to_thread(work, console))
    puts, begun_s = [], time.monotonic()
    while not working.done():
        puts.append(asyncio.create_task(put()))
        await asyncio.sleep(begun_s + len(puts) / PUTS_PER_S - time.monotonic())
    await working
    return await asyncio.gather(*puts)


async def measure(target: str, console: Console, keys: int, rounds: int) -> dict[str, str]:
    first_level: list[float] = []
    rates: list[float] = []
    works = {"idle": idle, "browsing": browse, **{n: partial(scan, n, rates) for n in SCANS}}
    latencies: dict[str, list[float]] = {name: [] for name in works}

    def open_tree(_: Console) -> None:
        begun_s = time.monotonic()
        children = console.call("children")["children"]
        assert sum(child["is_prefix"] for child in children) == PREFIXES_COUNT
        first_level.append(time.monotonic() - begun_s)

    async with Client([target]) as client:
        await fill(client, keys)
        os.sync()
        opening = [max(await put_latencies(client, console, open_tree)) for _ in range(5)]
        for _ in range(rounds):
            for name, work in works.items():
                latencies[name] += await put_latencies(client, console, work)
        fast = {
            f"{name} at full speed": await put_latencies(
                client, console, partial(scan_at_full_speed, name)
            )
            for name in SCANS
        }
    p99_s = {n: statistics.quantiles(found, n=100)[98] for n, found in (latencies | fast).items()}
    alone_s = p99_s.pop("idle")
    return {
        "first level of the tree, slowest of 5": f"{max(first_level):.2f} s",
        "slowest put meanwhile": f"{1000 * max(opening):.0f} ms",
        "largest response": f"{console.largest_bytes / 1000:.0f} kB",
        "keys scanned per second": f"{statistics.median(rates):,.0f}",
        **{f"{name}, all keys": f"{len(found) / PUTS_PER_S:.0f} s" for name, found in fast.items()},
        "p99 of puts, alone": f"{1000 * alone_s:.1f} ms",
        **{f"p99 during {name}, as a ratio": f"{s / alone_s:.2f}" for name, s in p99_s.items()},
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=4)
    given = parser.parse_args()
    columns = []
    for kind in (str(require_stock_36().etcd), "kvorum"):
        with (
            start_server(kind, extra_flags=[QUOTA]) as server,
            start_console(f"--endpoints={server.target}") as console,
        ):
            columns.append(asyncio.run(measure(server.target, console, given.keys, given.rounds)))
    print("| | Stock 3.6 | Kvorum |\n| --- | ---: | ---: |")
    for name in columns[0]:
        print(f"| {name} | {' | '.join(column[name] for column in columns)} |")
    print(f"\nLoad average at the end: {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
