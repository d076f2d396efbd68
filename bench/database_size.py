"""The size that counts against the quota, after the same writes to each server.

    python -m bench.database_size [--megabytes 15] [--share 1] [NAME[=COMMAND]...]

Incompressible values are loaded. Then, ten times, a random share of the keys is rewritten and the
history compacted. A size with the prefix `kubernetes:` is that of the Pods in three hours of
`bench.kubernetes_mix` instead. The servers are those of `bench.production`.
"""

import argparse
import asyncio
import tempfile
from pathlib import Path
from random import Random

from tests.support.certificates import Certificates
from tests.support.servers import is_healthy
from tests.support.waiting import wait_until

from bench.arguments import between, run
from bench.kubernetes_mix import Change, KubernetesMix
from bench.members import new_server
from bench.results import Figures
from bench.rounds import compare
from kvorum.client import Client, op_delete, op_put

SIZES = (
    "100,1000,1950,2500,4000,4200,6060,6200,10150,100000,500-3000,4000-6000,3000-12000,"
    "kubernetes:3000-8000,kubernetes:4000-6000"
)
"""Two rows of 1,950, 4,000, 6,060 or 10,150 bytes fill stock's pages, which is its best case."""
KUBERNETES = "kubernetes"
TXN_PUTS_MAX, TXN_BYTES = 100, 100_000
REWRITES = 10
NODES, PERIODS = 80, 36

Sizes = tuple[int, int]


def parse_sizes(text: str) -> dict[str, Sizes]:
    size = between(1, 1_000_000)
    bounds = {
        name: [size(part) for part in name.removeprefix(f"{KUBERNETES}:").split("-")]
        for name in text.split(",")
    }
    return {name: (min(found), max(found)) for name, found in bounds.items()}


async def write_and_compact(client: Client, keys: list[bytes], sizes: Sizes, rng: Random) -> float:
    """Return the database's size in MB. A physical compaction also commits the writes."""
    count = max(1, min(TXN_PUTS_MAX, TXN_BYTES // sizes[1]))
    for at in range(0, len(keys), count):
        puts = [op_put(key, rng.randbytes(rng.randint(*sizes))) for key in keys[at : at + count]]
        response = await client.kv.txn().then(*puts).commit(timeout_s=None)
    await client.kv.compact(response.header.revision, physical=True, timeout_s=None)
    return (await client.maintenance.status(client.endpoints[0])).dbSize / 1e6


async def run_sizes(target: str, sizes: Sizes, chosen: argparse.Namespace) -> Figures:
    count = chosen.megabytes * 2_000_000 // sum(sizes)
    rng, keys = Random(1), [b"/registry/pods/%08d" % number for number in range(count)]
    async with Client([target]) as client:
        figures = {"loaded": await write_and_compact(client, keys, sizes, rng)}
        for _ in range(REWRITES):
            some = rng.sample(keys, max(1, round(chosen.share * count)))
            figures["rewritten"] = await write_and_compact(client, some, sizes, rng)
    return figures


async def write_changes(client: Client, changes: list[Change], rng: Random) -> int:
    """Return the last revision. Transactions save time, and leave the rows in the same order."""
    batches: list[dict[bytes, int | None]] = [{}]
    for key, size in changes:
        if key in batches[-1] or len(batches[-1]) == TXN_PUTS_MAX // 5:
            batches.append({})
        batches[-1][key] = size
    for batch in batches:
        operations = [
            op_delete(key) if size is None else op_put(key, rng.randbytes(size))
            for key, size in batch.items()
        ]
        response = await client.kv.txn().then(*operations).commit(timeout_s=None)
    return response.header.revision


async def run_kubernetes(target: str, sizes: Sizes, _: argparse.Namespace) -> Figures:
    """Like kube-apiserver, compact after each period up to the end of the previous one."""
    rng = Random(1)
    mix = KubernetesMix(rng, NODES, sizes)
    async with Client([target]) as client:
        previous = await write_changes(client, mix.load(), rng)
        for _ in range(PERIODS):
            revision = await write_changes(client, mix.period(), rng)
            await client.kv.compact(previous, physical=True, timeout_s=None)
            previous = revision
        return {"rewritten": (await client.maintenance.status(target)).dbSize / 1e6}


def measure(_: Path, command: str, __: Certificates, chosen: argparse.Namespace) -> Figures:
    figures: Figures = {}
    for name, sizes in chosen.sizes.items():
        with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory:
            server = new_server(command, directory)
            server.start()
            try:
                wait_until(lambda port=server.client_port: is_healthy(port), server.log_text)
                workload = run_kubernetes if name.startswith(KUBERNETES) else run_sizes
                found = asyncio.run(workload(server.target, sizes, chosen))
            finally:
                server.kill9()
        figures |= {f"{name} B: {phase}, MB": size for phase, size in found.items()}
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
