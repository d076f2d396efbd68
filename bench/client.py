"""CPU time of Python clients per call, against one stock member.

    python -m bench.client [ROUNDS]

Each client runs in a process of its own, and the clients alternate within a round. It needs
`make stock36` and `make interop`. Values have 100 bytes.
"""

from __future__ import annotations

import asyncio
import importlib
import itertools
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

CALLS = 3_000
VALUE = b"v" * 100
KINDS = {"sync": ("Etcd", "etcd3"), "async": ("AsyncEtcd", "aetcd")}
"""Ours first."""


@contextmanager
def timed(results: dict[str, float], name: str) -> Iterator[None]:
    started_s = time.process_time()
    yield
    results[name] = (time.process_time() - started_s) / CALLS * 1e6


def new_client(name: str, port: int) -> Any:
    if name.endswith("Etcd"):
        return getattr(importlib.import_module("kvorum"), name)(f"127.0.0.1:{port}", encoding=None)
    module = importlib.import_module(name)
    return (module.client if name == "etcd3" else module.Client)("127.0.0.1", port)


def operations(client: Any) -> dict[str, Callable[[], Any]]:
    return {"put": lambda: client.put(b"key", VALUE), "get": lambda: client.get(b"key")}


def measure_sync(client: Any) -> dict[str, float]:
    def repeat(call: Callable[[], Any], count: int) -> None:
        for _ in range(count):
            call()

    results: dict[str, float] = {}
    client.put(b"key", VALUE)
    for (name, call), callers in itertools.product(operations(client).items(), (1, 100)):
        with ThreadPoolExecutor(callers) as pool, timed(results, f"{name} x{callers}"):
            list(pool.map(repeat, [call] * callers, [CALLS // callers] * callers))
    return results


async def measure_async(name: str, port: int) -> dict[str, float]:
    async def repeat(call: Callable[[], Any], count: int) -> None:
        for _ in range(count):
            await call()

    results: dict[str, float] = {}
    async with new_client(name, port) as client:
        await client.put(b"key", VALUE)
        for (verb, call), callers in itertools.product(operations(client).items(), (1, 100)):
            with timed(results, f"{verb} x{callers}"):
                await asyncio.gather(*(repeat(call, CALLS // callers) for _ in range(callers)))
    return results


def measure_in_child(name: str, port: int) -> dict[str, float]:
    # python-etcd3's generated code does not load on protobuf's C implementation.
    old = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"} if name == "etcd3" else {}
    command = [sys.executable, "-m", "bench.client", name, str(port)]
    results: dict[str, float] = json.loads(subprocess.check_output(command, env=os.environ | old))
    return results


def main(rounds: int) -> None:
    from tests.servers import start_server  # noqa: PLC0415 - not in the children
    from tests.stock import require_stock_36  # noqa: PLC0415

    names = [name for pair in KINDS.values() for name in pair]
    stock = str(require_stock_36().etcd)
    with start_server(stock, extra_flags=["--unsafe-no-fsync"]) as server:
        port = server.client_port
        runs = [{name: measure_in_child(name, port) for name in names} for _ in range(rounds)]
    print("| µs of CPU, median | Kvorum | other | ratio |\n| --- | ---: | ---: | ---: |")
    for (ours, other), row in itertools.product(KINDS.values(), runs[0]["Etcd"]):
        own_us, other_us = (statistics.median(run[n][row] for run in runs) for n in (ours, other))
        ratio = statistics.median(run[ours][row] / run[other][row] for run in runs)
        print(f"| {row}, {ours} and {other} | {own_us:.0f} | {other_us:.0f} | {ratio:.2f} |")


if __name__ == "__main__":
    match sys.argv[1:]:
        case [name, port] if name in KINDS["sync"]:
            print(json.dumps(measure_sync(new_client(name, int(port)))))
        case [name, port]:
            print(json.dumps(asyncio.run(measure_async(name, int(port)))))
        case arguments:
            main(int(arguments[0]) if arguments else 5)
