"""The size that counts against the quota, after the same writes to each server.

    python -m bench.database_size [--megabytes 15] [--share 1] [NAME[=COMMAND]...]

Incompressible values are loaded. Then, ten times, a random share of the keys is rewritten and the
history compacted. The servers are those of `bench.production`.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
from pathlib import Path
from random import Random

from tests.certificates import Certificates
from tests.servers import is_healthy
from tests.waiting import wait_until

from bench.arguments import between, run
from bench.production import Figures, compare, new_server
from kvorum.client import Client, op_put

SIZES = "100,1000,1950,2500,4000,4200,6060,6200,10150,100000,500-3000,4000-6000,3000-12000"
"""Two rows of 1,950, 4,000, 6,060 or 10,150 bytes fill stock's pages, which is its best case."""
KEYS_MAX, TXN_PUTS_MAX, TXN_BYTES = 30_000, 100, 100_000
REWRITES = 10

Sizes = tuple[int, int]


def parse_sizes(text: str) -> dict[str, Sizes]:
    size = between(1, 1_000_000)
    bounds = {name: [size(part) for part in name.split("-")] for name in text.split(",")}
    return {name: (min(found), max(found)) for name, found in bounds.items()}


async def write_and_compact(client: Client, keys: list[bytes], sizes: Sizes, rng: Random) -> float:
    """Return the database's size in MB. A physical compaction also commits the writes."""
    count = max(1, min(TXN_PUTS_MAX, TXN_BYTES // sizes[1]))
    for at in range(0, len(keys), count):
        puts = [op_put(key, rng.randbytes(rng.randint(*sizes))) for key in keys[at : at + count]]
        response = await client.kv.txn().then(*puts).commit()
    await client.kv.compact(response.header.revision, physical=True)
    return (await client.maintenance.status(client.endpoints[0])).dbSize / 1e6


async def run_sizes(target: str, sizes: Sizes, chosen: argparse.Namespace) -> Figures:
    count = min(KEYS_MAX, chosen.megabytes * 2_000_000 // sum(sizes))
    rng, keys = Random(1), [b"/registry/pods/%08d" % number for number in range(count)]
    async with Client([target]) as client:
        figures = {"loaded": await write_and_compact(client, keys, sizes, rng)}
        for _ in range(REWRITES):
            some = rng.sample(keys, max(1, round(chosen.share * count)))
            figures["rewritten"] = await write_and_compact(client, some, sizes, rng)
    return figures


def measure(_: Path, command: str, __: Certificates, chosen: argparse.Namespace) -> Figures:
    figures: Figures = {}
    for name, sizes in chosen.sizes.items():
        with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory:
            server = new_server(command, directory)
            server.start()
            try:
                wait_until(lambda port=server.client_port: is_healthy(port), server.log_text)
                found = asyncio.run(run_sizes(server.target, sizes, chosen))
            finally:
                server.kill9()
        figures |= {f"{name} B, {phase}, MB": size for phase, size in found.items()}
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.database_size", description=__doc__)
    parser.add_argument("servers", nargs="*", default=["stock 3.6", "pure"])
    parser.add_argument("--megabytes", type=between(1, 500), default=15, help="of live values")
    parser.add_argument("--share", type=between(0.01, 1.0), default=1.0, help="of the keys")
    parser.add_argument("--sizes", type=parse_sizes, default=SIZES, help="N or LOW-HIGH, in bytes")
    compare(parser, measure)


if __name__ == "__main__":
    run(main)
