"""`kvorum console` on a million keys, on stock etcd 3.6 and on Kvorum: `python -m bench.console`.

The keys have values of 128 bytes. Nine in ten are under 20 prefixes with 50 longer ones each; the
others are siblings under one prefix. A writer sends 200 puts a second on a fixed schedule, so a
stall counts for every put that it delays. Its p99 is taken alone, while a user browses (a click a
second, each with the requests that the page makes), and while a search or the Space view runs,
until it is cancelled at the end of the round. These alternate, and the rounds are pooled. At the
end, each scan reads all keys once at full speed.

Before that, a new console shows a table of each kind, while the writer runs. It has yet to learn
where keys are dense. What that costs, once, shows as the slowest put meanwhile.

Last, a new console searches the names of 100,000 keys on an idle member, 20 ms away.
"""

import argparse
import asyncio
import json
import os
import re
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from itertools import chain, cycle, islice
from random import Random
from typing import Any

from tests.support.console.running import Console, start_console
from tests.support.console.tunnel import Tunnel
from tests.support.servers import Server, start_server
from tests.support.stock import require_stock_36

from kvorum.client import Client, op_put

QUOTA = "--quota-backend-bytes=8589934592"
PUTS_PER_S = 200
ROUND_S = 20
PREFIXES_COUNT, SUBPREFIXES_COUNT = 20, 50
SIBLINGS, SIBLINGS_SHARE = "/sessions/", 10
TABLE_S_MAX, RATIO_MAX = 1.0, 1.2
TUNNEL_KEYS, ROUND_TRIP_S, REQUESTS_MAX = 100_000, 0.02, 1_900
TXN_KEYS = 125
VALUE = b"v" * 128
NAMES = [bytes(Random(seed).choices(range(97, 123), k=8)) for seed in range(SUBPREFIXES_COUNT)]
SCANS = {"search": ("search", {"text": "no such key"}), "Space": ("space", {})}


async def fill(client: Client, count: int) -> None:
    siblings = count // SIBLINGS_SHARE
    nested = (
        b"/%b/%b/%07d" % (first, second, number)
        for first in NAMES[:PREFIXES_COUNT]
        for second in NAMES
        for number in range((count - siblings) // PREFIXES_COUNT // SUBPREFIXES_COUNT)
    )
    keys = chain(nested, (b"%b%07d" % (SIBLINGS.encode(), number) for number in range(siblings)))

    async def write() -> None:
        while puts := [op_put(key, VALUE) for key in islice(keys, TXN_KEYS)]:
            await client.kv.txn().then(*puts).commit(timeout_s=None)

    await asyncio.gather(*(write() for _ in range(8)))


def idle(_: Console) -> None:
    time.sleep(ROUND_S)


def clicks(console: Console, held: ExitStack, took_s: list[float]) -> Iterator[None]:
    """Click through the Keys view, and note how long each table takes to appear.

    Requests that go on after a click (counts, a filter, a followed key) are left open in `held`.
    """

    def hold(route: str, **arguments: str) -> None:
        response = held.enter_context(console.open(f"/api/{route}", json.dumps(arguments).encode()))
        assert response.status == 200

    def table(prefix: str, start: str = "") -> tuple[list[dict[str, Any]], str]:
        begun_s = time.monotonic()
        with ThreadPoolExecutor(1) as pool:
            tree = None if start else pool.submit(console.call, "children", prefix=prefix)
            lines = console.post("table", prefix=prefix, start=start).lines
            took_s.append(time.monotonic() - begun_s)
        assert tree is None or tree.result()["children"]
        rows = [row for line in lines for row in line["rows"]]
        paths = [row["path"] for row in rows if row["is_prefix"]]
        paths += [prefix] * bool(lines[-1]["next"] and not start)
        if paths:
            hold("counts", prefix=prefix, paths="\n".join(paths))
        assert rows
        return rows, lines[-1]["next"]

    for first in cycle(Random().sample(NAMES[:PREFIXES_COUNT], PREFIXES_COUNT)):
        table("")
        yield
        rows, _ = table(f"/{first.decode()}/")
        yield
        rows, _ = table(rows[-1]["path"])
        yield
        key = rows[0]["path"]
        console.call("highlight", key=key, text=console.call("value", key=key)["text"])
        hold("follow", key=key)
        yield
        _, following = table(SIBLINGS)
        yield
        table(SIBLINGS, following)
        yield
        table(**console.call("jump", prefix=SIBLINGS, text="00005"))
        yield
        hold("table", prefix=SIBLINGS, filter="no such name")
        yield


def browse(took_s: list[float], console: Console, count: int = ROUND_S) -> None:
    with ExitStack() as held:
        for _ in islice(clicks(console, held, took_s), count):
            time.sleep(1)
            held.close()


def count_siblings(expected: int, console: Console) -> None:
    assert console.call("counts", prefix=SIBLINGS, paths=SIBLINGS)["count"] == expected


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


async def measure(
    target: str, console: Console, keys: int, rounds: int, scans: list[str]
) -> dict[str, str]:
    first_s: list[float] = []
    later_s: list[float] = []
    rates: list[float] = []
    works = {"idle": idle, "browsing": partial(browse, later_s)}
    works |= {name: partial(scan, name, rates) for name in scans}
    latencies: dict[str, list[float]] = {name: [] for name in works}

    async with Client([target]) as client:
        await fill(client, keys)
        os.sync()
        opening = await put_latencies(client, console, partial(browse, first_s, count=8))
        for _ in range(rounds):
            for name, work in works.items():
                latencies[name] += await put_latencies(client, console, work)
        fast = {
            f"{name} at full speed": await put_latencies(
                client, console, partial(scan_at_full_speed, name)
            )
            for name in scans
        }
        siblings = keys // SIBLINGS_SHARE
        counting = await put_latencies(client, console, partial(count_siblings, siblings))
    p99_s = {n: statistics.quantiles(found, n=100)[98] for n, found in (latencies | fast).items()}
    alone_s = p99_s.pop("idle")
    return {
        "a prefix table, slowest first visit": marked(max(first_s), TABLE_S_MAX, " s"),
        "slowest put meanwhile": f"{1000 * max(opening):.0f} ms",
        "a prefix table, slowest later visit": marked(max(later_s), TABLE_S_MAX, " s"),
        f"the count of {siblings:,} siblings": f"{len(counting) / PUTS_PER_S:.1f} s",
        "largest response": f"{console.largest_bytes / 1000:.0f} kB",
        **({"keys scanned per second": f"{statistics.median(rates):,.0f}"} if rates else {}),
        **{f"{name}, all keys": f"{len(found) / PUTS_PER_S:.0f} s" for name, found in fast.items()},
        "p99 of puts, alone": f"{1000 * alone_s:.1f} ms",
        **{
            f"p99 during {name}, as a ratio": marked(s / alone_s, RATIO_MAX)
            for name, s in p99_s.items()
        },
    }


def requests_of(server: Server) -> int:
    counts = re.findall(
        r"^grpc_server_started_total\S* (\S+)$", server.request("/metrics").text, re.M
    )
    return round(sum(map(float, counts)))


def measure_tunnel(kind: str) -> dict[str, str]:
    async def prepare(target: str) -> None:
        async with Client([target]) as client:
            await fill(client, TUNNEL_KEYS)

    with (
        start_server(kind) as server,
        closing(Tunnel(server.client_port, ROUND_TRIP_S)) as tunnel,
        start_console(f"--endpoints={tunnel.target}") as console,
    ):
        asyncio.run(prepare(server.target))
        before, begun_s = requests_of(server), time.monotonic()
        assert console.call("search", text="no such key", fast=True)["scanned"] == TUNNEL_KEYS
        took_s, requests = time.monotonic() - begun_s, requests_of(server) - before
        tables_s: list[float] = []
        browse(tables_s, console, count=7)
    return {
        f"at 20 ms: a search of {TUNNEL_KEYS:,} names": f"{took_s:.0f} s",
        "its requests": f"{requests:,}" if requests <= REQUESTS_MAX else f"**{requests:,}**",
        "at 20 ms: the slowest table after it": f"{max(tables_s):.1f} s",
    }


def marked(figure: float, most: float, unit: str = "") -> str:
    """Bold if it misses its target."""
    text = f"{figure:.2f}{unit}"
    return text if figure <= most else f"**{text}**"


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--no-scans", action="store_true", help="omit search and Space")
    parser.add_argument("--only-tunnel", action="store_true", help="measure only at 20 ms")
    given = parser.parse_args()
    if given.keys < 10_000:
        parser.error("--keys must be at least 10000")
    scans = [] if given.no_scans else list(SCANS)
    columns = []
    for kind in (str(require_stock_36().etcd), "kvorum"):
        column = {}
        if not given.only_tunnel:
            with (
                start_server(kind, extra_flags=[QUOTA]) as server,
                start_console(f"--endpoints={server.target}") as console,
            ):
                column = asyncio.run(
                    measure(server.target, console, given.keys, given.rounds, scans)
                )
        columns.append(column | measure_tunnel(kind))
    print("| | Stock 3.6 | Kvorum |\n| --- | ---: | ---: |")
    for name in columns[0]:
        print(f"| {name} | {' | '.join(column[name] for column in columns)} |")
    print(f"\nLoad average at the end: {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
