"""What Kvorum costs with 10,000, 100,000 and 1,000,000 keys: `python -m bench.scale`.

    python -m bench.scale --keys 10000,10000000 --chart scale.svg

Each key has 2.3 revisions of 128 bytes. The member's own code writes them into the database,
without a log, as that takes a tenth of the time. Then a member serves them.

Requests are measured by the processor time that the member spends on each, all its threads
together: on a busy machine this says more than the clock does. A line that is not flat stands with
its reason in docs/internals/performance.md.
"""

import argparse
import asyncio
import os
import secrets
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from random import Random

from tests.support.servers import Server, start_server

from bench import h2load
from bench.chart import draw_growth
from bench.loadgen import build, load, start_ready_probe
from bench.ratios import number
from kvorum.client import Client
from kvorum.lease import Lessor
from kvorum.mvcc import saved_index
from kvorum.mvcc.store import Store
from kvorum.mvcc.write import put_fast
from kvorum.proto.ranges import prefix_end
from kvorum.proto.rpc_pb2 import RangeRequest
from kvorum.storage.backend import Backend

PREFIX = b"bench/"
KEY_BYTES = 16  # as the load generator makes them
VALUE_BYTES = 128
REVISIONS = 2.3
MIB = 1 << 20
START_S = 120.0
QUOTA = "--quota-backend-bytes=8589934592"
COMPILED = {"PYTHONDONTWRITEBYTECODE": ""}
"""As installed: a server that compiles itself at each start takes a second longer."""
CLIENTS = {"clients": 100, "conns": 10}
ALL_KEYS = {"key": PREFIX, "range_end": prefix_end(PREFIX)}
PAGE = RangeRequest(**ALL_KEYS, limit=500)
COUNT = RangeRequest(**ALL_KEYS, count_only=True)


def fill(folder: Path, keys: int) -> None:
    """Write keys into the database of a stopped member, and their index beside it."""
    database = folder / "member" / "snap" / "db"
    chance, value = Random(7), Random(8).randbytes(VALUE_BYTES)
    width = KEY_BYTES - len(PREFIX)
    order = list(range(keys))
    chance.shuffle(order)
    order += [chance.randrange(keys) for _ in range(int(keys * (REVISIONS - 1)))]
    with Backend.open(database, fsync=False) as backend:
        store = Store(backend, Lessor(backend, time.monotonic, 1, delete_keys=lambda _: None))
        store.watched = ()
        for which in order:
            put_fast(store, b"%b%0*d" % (PREFIX, width, which), value)
            backend.maybe_commit_nowait()
        mark = secrets.token_bytes(saved_index.MARK_BYTES)
        backend.set_stamp(mark)
        backend.commit()
        saving = saved_index.Saving(store, mark)
        with database.with_name(saved_index.NAME).open("wb") as file:
            file.writelines(saving.chunks())
        saving.close()
    os.sync()  # or the member's first flush would write it all


def processor_s(server: Server) -> float:
    """Processor time of the member and of its workers that have ended, user and system."""
    fields = Path(f"/proc/{server.pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def cost_us(server: Server, work: Callable[[], float]) -> float:
    """Processor time for each of the things that `work` says it did."""
    before = processor_s(server)
    done = work()
    return (processor_s(server) - before) * 1e6 / done


async def compact(server: Server) -> int:
    """Give up all history. Returns how many revisions went."""
    async with Client([server.target]) as client:
        found = await client.kv.range(COUNT)
        await client.kv.compact(found.header.revision, physical=True, timeout_s=None)
        return found.header.revision - 1 - found.count  # each revision is one put


async def snapshot_bytes(server: Server) -> int:
    async with Client([server.target]) as client:
        return sum([len(part.blob) async for part in client.maintenance.snapshot()])


def measure(program: Path, folder: Path, keys: int) -> dict[str, float]:
    found: dict[str, float] = {}
    with start_server(data_dir=folder, env=COMPILED):
        pass
    fill(folder, keys)
    with start_server(
        data_dir=folder, env=COMPILED, extra_flags=[QUOTA], deadline_s=START_S
    ) as server:
        server.terminate()
        probe = start_ready_probe(program, server.target, START_S)
        begun_s = time.monotonic()
        server.start()
        probe.communicate()
        found["restart, s by the clock"] = time.monotonic() - begun_s
        found["restart, s of the processor"] = processor_s(server)
        found["memory after it, MiB"] = server.memory_bytes() / MIB

        def requests(job: str, **flags: object) -> float:
            report = load(program, job, server.target, **flags)
            return float(report["requests"])

        chosen = {"key_space": keys, "total": 20_000, **CLIENTS}
        found["get, µs"] = cost_us(server, lambda: requests("range", **chosen))
        found["put, µs"] = cost_us(server, lambda: requests("put", **chosen))
        for name, request, times in (("page of 500", PAGE, 2_000), ("count", COUNT, 20_000)):
            posted = h2load.post(server, "Range", request.SerializeToString(), times)
            found[f"{name}, µs"] = posted["processor"]
        watching = {"clients": 100, "conns": 10, "total": 200, "rate": 0}
        found["event at a watcher, µs"] = cost_us(server, lambda: requests("watch", **watching))
        found["snapshot, µs a KiB"] = cost_us(
            server, lambda: asyncio.run(snapshot_bytes(server)) / 1024
        )
        found["compaction, µs a revision that goes"] = cost_us(
            server, lambda: asyncio.run(compact(server))
        )
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--keys", default="10000,100000,1000000", help="how many, with commas")
    parser.add_argument("--chart", type=Path, help="an SVG file to draw the lines into")
    given = parser.parse_args()
    sizes = [int(size) for size in given.keys.split(",")]
    program = build()
    h2load.check_installed()
    columns = []
    for keys in sizes:
        with tempfile.TemporaryDirectory(prefix="kvorum-scale-") as folder:
            columns.append(measure(program, Path(folder) / "data", keys))
    print(f"| keys | {' | '.join(f'{keys:,}' for keys in sizes)} |")
    print(f"| --- |{' ---: |' * len(sizes)}")
    for name in columns[0]:
        print(f"| {name} | {' | '.join(number(column[name]) for column in columns)} |")
    print(f"\nLoad average at the end: {os.getloadavg()[0]:.1f}")
    if given.chart:
        draw_growth(sizes, columns, given.chart)


if __name__ == "__main__":
    main()
