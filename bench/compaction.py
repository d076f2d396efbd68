"""Whether compactions keep up with saturating writes, and what they cost a put.

    python -m bench.compaction [--fsync-ms 2] [NAME[=COMMAND]...]

A closed loop overwrites random keys of one member. Each period starts a physical compaction up to
the start of the previous period. The latency is that of 100 further puts a second, while a
compaction runs. The servers are those of `bench.production`.
"""

import argparse
import asyncio
import statistics
import tempfile
from pathlib import Path
from time import monotonic

from tests.support.certificates import Certificates
from tests.support.servers import is_healthy
from tests.support.waiting import wait_until

from bench.arguments import between, run
from bench.loadgen import LoadError, interactive, load
from bench.members import new_server
from bench.results import Figures
from bench.rounds import compare
from kvorum.client import Client
from kvorum.errors import KvorumError

PROBE_INTERVAL_S = 0.01
QUOTA = f"--quota-backend-bytes={8 << 30}"


async def timed_put(client: Client) -> float:
    started_s = monotonic()
    await client.kv.put(b"probe", timeout_s=None)
    return monotonic() - started_s


async def compact(
    client: Client, revision: int, tasks: asyncio.TaskGroup
) -> tuple[float, list[float]]:
    """Return the seconds that a compaction took, and those of the puts that began meanwhile."""
    started_s, puts = monotonic(), []
    compaction = tasks.create_task(client.kv.compact(revision, physical=True, timeout_s=None))
    while not compaction.done():
        puts.append(tasks.create_task(timed_put(client)))
        await asyncio.wait([compaction], timeout=PROBE_INTERVAL_S)
    return monotonic() - started_s, [await put for put in puts]


async def observe(target: str, periods: int, period_s: float) -> Figures:
    async with Client([target]) as client, asyncio.TaskGroup() as tasks:
        started_s, compactions = monotonic(), []
        statuses = [await client.maintenance.status(target)]
        for number in range(1, periods + 1):
            await asyncio.sleep(started_s + number * period_s - monotonic())
            revision = statuses[-1].header.revision
            compactions.append(tasks.create_task(compact(client, revision, tasks)))
            statuses.append(await client.maintenance.status(target))
    results = [compaction.result() for compaction in compactions]
    latencies_s = [one for _, some in results for one in some]
    puts = statuses[-1].header.revision - statuses[0].header.revision
    return {
        "puts/s": puts / (periods * period_s),
        "longest compaction, share of a period": max(took_s for took_s, _ in results) / period_s,
        "put p50, ms": 1000 * statistics.median(latencies_s),
        "put p99, ms": 1000 * statistics.quantiles(latencies_s, n=100, method="inclusive")[-1],
        "file at half time, MB": statuses[periods // 2].dbSize / 1e6,
        "file at the end, MB": statuses[-1].dbSize / 1e6,
    }


def measure(program: Path, command: str, _: Certificates, chosen: argparse.Namespace) -> Figures:
    flags = {"clients": chosen.clients, "conns": 10, "seconds": 3600}
    flags |= {"key_space": chosen.keys, "value_size": chosen.value_bytes}
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as directory:
        server = new_server(f"{command} {QUOTA}", directory)
        server.start()
        try:
            wait_until(lambda: is_healthy(server.client_port), server.log_text)
            load(program, "put", server.target, total=chosen.keys, sequential=True, **flags)
            with interactive(program, "put", server.target, total=50_000_000, **flags) as writer:
                figures = asyncio.run(observe(server.target, chosen.periods, chosen.period_s))
                if writer.poll() is not None:
                    raise LoadError("the writes ended before the last compaction")
        except ExceptionGroup as errors:
            if not isinstance(first := errors.exceptions[0], KvorumError):
                raise
            raise LoadError(f"a request failed during the compactions: {first}") from errors
        finally:
            server.kill9()
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.compaction", description=__doc__)
    parser.add_argument("servers", nargs="*", default=["stock 3.6", "pure"])
    parser.add_argument("--clients", type=between(10, 10_000), default=1_000)
    parser.add_argument("--keys", type=between(1, 5_000_000), default=50_000)
    parser.add_argument("--value-bytes", type=between(1, 100_000), default=1_000)
    parser.add_argument("--periods", type=between(2, 100), default=6)
    parser.add_argument("--period-s", type=between(1.0, 30.0), default=10.0)
    compare(parser, measure, fsync_ms=2)


if __name__ == "__main__":
    run(main)
