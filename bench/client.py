"""CPU time of Python clients per call and per watch event, against one stock member.

    python -m bench.client [ROUNDS]

Each client runs in a process of its own, and the clients alternate within a round. It needs
`make stock36`, `make interop` and `pip install etcd3aio etcd-client-py`. Values have 100 bytes.
"""

import ast
import asyncio
import itertools
import json
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Any

CALLS = 2_000
VALUE, LAST_VALUE = b"v" * 100, b"last"
PREFIX = b"watched/"
TRANSACTIONS = {1: 2_000, 100: 200}
"""By the number of events in each."""
KINDS = (("Etcd", "etcd3"), ("AsyncEtcd", "aetcd", "etcd3aio", "etcd_client"))
"""Ours first."""

Results = dict[str, float]


@contextmanager
def timed(results: Results, name: str) -> Iterator[None]:
    started_s = time.process_time()
    yield
    results[name] = (time.process_time() - started_s) / CALLS * 1e6


class Events:
    """Starts a writer, and measures the CPU time from the first event to the last."""

    def __init__(self, results: Results, port: int, size: int) -> None:
        self._results, self._name = results, f"event, {size} per write"
        self._count, self._started_s = 0, 0.0
        self._writer = subprocess.Popen(command("write", port, size))

    def is_last(self, key: bytes, value: bytes) -> bool:
        if not self._count:
            self._started_s = time.process_time()
        self._count += 1
        if value != LAST_VALUE:
            return False
        self._results[self._name] = (time.process_time() - self._started_s) / self._count * 1e6
        self._writer.wait()
        return True


def write(port: int, size: int) -> None:
    with import_module("kvorum").Etcd(f"127.0.0.1:{port}") as etcd:
        puts = [etcd.transactions.put(PREFIX + b"%d" % number, VALUE) for number in range(size)]
        for _ in range(TRANSACTIONS[size]):
            etcd.transaction(success=puts)
        etcd.put(PREFIX, LAST_VALUE)


def directory_of(package: str) -> Path:
    spec: Any = find_spec(package)
    return Path(spec.origin).parent


def import_etcd3() -> Any:
    """Import python-etcd3 as if its messages were regenerated, to use protobuf's C code."""
    pool = import_module("google.protobuf.descriptor_pool").Default()
    builder = import_module("google.protobuf.internal.builder")
    for name in ("kv_pb2", "auth_pb2", "rpc_pb2"):
        tree = ast.parse((directory_of("etcd3") / "etcdrpc" / f"{name}.py").read_text())
        keywords = (node for node in ast.walk(tree) if isinstance(node, ast.keyword))
        call: Any = next(node.value for node in keywords if node.arg == "serialized_pb")
        file = pool.AddSerializedFile(call.args[0].value.encode("latin-1"))
        module = sys.modules[f"etcd3.etcdrpc.{name}"] = ModuleType(f"etcd3.etcdrpc.{name}")
        builder.BuildTopDescriptorsAndMessages(file, module.__name__, vars(module))
    return import_module("etcd3")


def operations(client: Any) -> dict[str, Callable[[], Any]]:
    return {"put": lambda: client.put(b"key", VALUE), "get": lambda: client.get(b"key")}


def measure_sync(name: str, port: int) -> Results:
    def repeat(call: Callable[[], Any], count: int) -> None:
        for _ in range(count):
            call()

    results: Results = {}
    if name == "Etcd":
        client = import_module("kvorum").Etcd(f"127.0.0.1:{port}", encoding=None)
    else:
        client = import_etcd3().client("127.0.0.1", port)
    client.put(b"key", VALUE)
    for (verb, call), callers in itertools.product(operations(client).items(), (1, 100)):
        with ThreadPoolExecutor(callers) as pool, timed(results, f"{verb} x{callers}"):
            list(pool.map(repeat, [call] * callers, [CALLS // callers] * callers))
    for size in TRANSACTIONS:
        watch = client.watch_prefix(PREFIX)
        stream, cancel = (watch, watch.cancel) if name == "Etcd" else watch
        events = Events(results, port, size)
        for event in stream:
            if events.is_last(event.key, event.value):
                break
        cancel()
    return results


@asynccontextmanager
async def async_client(name: str, port: int) -> AsyncIterator[Any]:
    address = f"127.0.0.1:{port}"
    if name == "AsyncEtcd":
        context = import_module("kvorum").AsyncEtcd(address, encoding=None)
    elif name == "aetcd":
        context = import_module(name).Client("127.0.0.1", port)
    elif name == "etcd3aio":
        # Its messages are in a namespace package, which python-etcd's `etcd` would hide.
        sys.modules["etcd"] = ModuleType("etcd")
        sys.modules["etcd"].__path__ = [str(directory_of(name) / "proto" / "etcd")]
        context = import_module(name).Etcd3Client([address])
    else:
        context = import_module(name).Client([f"http://{address}"]).connect()
    async with context as client:
        yield client


async def consume(name: str, client: Any, events: Events) -> None:
    if name == "AsyncEtcd":
        async with client.watch_prefix(PREFIX) as watch:
            async for event in watch:
                if events.is_last(event.key, event.value):
                    return
    elif name == "aetcd":
        watch = await client.watch_prefix(PREFIX)
        async for event in watch:
            if events.is_last(event.kv.key, event.kv.value):
                break
        await watch.cancel()
    elif name == "etcd3aio":
        responses = client.watch.watch(PREFIX, import_module(name).prefix_range_end(PREFIX))
        async for response in responses:
            for event in response.events:
                if events.is_last(event.kv.key, event.kv.value):
                    await responses.aclose()
    else:
        async for event in client.watch_prefix(PREFIX):
            if events.is_last(bytes(event.key), bytes(event.value)):
                return


async def measure_async(name: str, port: int) -> Results:
    async def repeat(call: Callable[[], Any], count: int) -> None:
        for _ in range(count):
            await call()

    results: Results = {}
    async with async_client(name, port) as client:
        calls = operations(client.kv if name == "etcd3aio" else client)
        await calls["put"]()
        for (verb, call), callers in itertools.product(calls.items(), (1, 100)):
            with timed(results, f"{verb} x{callers}"):
                await asyncio.gather(*(repeat(call, CALLS // callers) for _ in range(callers)))
        for size in TRANSACTIONS:
            await consume(name, client, Events(results, port, size))
    return results


def command(*arguments: object) -> list[str]:
    return [sys.executable, "-m", "bench.client", *map(str, arguments)]


def main(rounds: int) -> None:
    from tests.support.servers import start_server  # noqa: PLC0415 - not in the children
    from tests.support.stock import require_stock_36  # noqa: PLC0415

    stock = str(require_stock_36().etcd)
    with start_server(stock, extra_flags=["--unsafe-no-fsync"]) as server:
        runs = [
            {
                name: json.loads(subprocess.check_output(command(name, server.client_port)))
                for name in itertools.chain(*KINDS)
            }
            for _ in range(rounds)
        ]
    for names in KINDS:
        print(f"\n| µs of CPU, median | {' | '.join(names)} | ratio to the best |")
        print("| --- |" + " ---: |" * (len(names) + 1))
        for row in runs[0]["Etcd"]:
            own_us, *others_us = (statistics.median(run[n][row] for run in runs) for n in names)
            cells = " | ".join(f"{us:.{int(us < 20)}f}" for us in (own_us, *others_us))
            print(f"| {row} | {cells} | {own_us / min(others_us):.2f} |")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["write", port, size]:
            write(int(port), int(size))
        case [name, port] if name in KINDS[0]:
            print(json.dumps(measure_sync(name, int(port))))
        case [name, port]:
            print(json.dumps(asyncio.run(measure_async(name, int(port)))))
        case arguments:
            main(int(arguments[0]) if arguments else 5)
