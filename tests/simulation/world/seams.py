"""Connects the server's modules to the simulator, by replacing what they have imported.

A module reaches the outside only through its global names, such as `os`, `threading` and
`monotonic_s`. Those are its seams, and they cost production nothing.
"""

import asyncio
import contextlib
import importlib
import os
import pkgutil
import queue
import random
import secrets
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator, MutableSet
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, tzinfo
from functools import cache, partial
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any

import bcrypt

from kvorum.client.calls import dial
from kvorum.embed import listeners
from kvorum.files import durable, pinned
from kvorum.network import dialing
from kvorum.peer import service
from kvorum.runtime import clock
from kvorum.server.replication import heartbeat_thread
from kvorum.server.workers import pool, worker
from kvorum.wal import disposal
from tests.simulation.world import kernel as primitives
from tests.simulation.world import tcp, workers
from tests.simulation.world.kernel import EPOCH_S, Kernel
from tests.simulation.world.loop import Loop
from tests.simulation.world.network import Network

PACKAGES = (
    *("auth", "cluster", "datadir", "lease", "mvcc", "peer", "server", "storage", "wal"),
    *("rpc.grpc", "rpc.services"),
)
MODULES = (
    *("runtime.clock", "runtime.threads", "files.durable", "files.pinned"),
    *("logs.logger", "rpc.acceptor", "rpc.listener", "rpc.metrics.busiest"),
    *("embed.repair", "rpc.admission"),
    *(f"client.{name}" for name in ("keepalive", "lease", "pages", "watch_stream")),
    *(f"client.calls.{name}" for name in ("balancer", "connection", "dial", "endpoint", "retry")),
)
ORDERED = (
    *("peer.pipeline", "server.workers.pool", "server.snapshots.sender", "rpc.listener"),
    *("client.keepalive", "client.watch_stream"),
    *("client.calls.endpoint", "client.concurrency.claims", "mvcc.pins"),
)
"""Modules whose sets would iterate in the order of addresses."""


@cache
def modules() -> list[ModuleType]:
    names = [f"kvorum.{name}" for name in (*MODULES, *PACKAGES)]
    for package in map(importlib.import_module, names[len(MODULES) :]):
        found = pkgutil.walk_packages(package.__path__, f"{package.__name__}.")
        names += [module.name for module in found]
    return [importlib.import_module(name) for name in names]


@cache
def _functions() -> list[FunctionType]:
    """Return the functions with default arguments, which may have bound a clock."""
    values = [value for module in modules() for value in vars(module).values()]
    values += [one for value in values if isinstance(value, type) for one in vars(value).values()]
    return [one for one in dict.fromkeys(filter(_is_own_function, values)) if one.__defaults__]


def _is_own_function(value: object) -> bool:
    return isinstance(value, FunctionType) and value.__module__.startswith("kvorum.")


def _like(module: ModuleType, **replaced: object) -> SimpleNamespace:
    return SimpleNamespace(**(vars(module) | replaced))


class _OrderedSet(MutableSet[object]):
    def __init__(self, items: Iterable[object] = ()) -> None:
        self._items = dict.fromkeys(items)

    def __contains__(self, item: object) -> bool:
        return item in self._items

    def __iter__(self) -> Iterator[object]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)

    def add(self, item: object) -> None:
        self._items[item] = None

    def discard(self, item: object) -> None:
        self._items.pop(item, None)


class Patches(contextlib.ExitStack):
    def set(self, owner: object, name: str, value: object) -> None:
        self.callback(setattr, owner, name, getattr(owner, name))
        setattr(owner, name, value)

    def add(self, owner: object, name: str, value: object) -> None:
        self.callback(delattr, owner, name)
        setattr(owner, name, value)

    def replace_everywhere(self, replacements: list[tuple[object, object]]) -> None:
        by_id = {id(real): simulated for real, simulated in replacements}
        for module in modules():
            for name, value in list(vars(module).items()):
                if id(value) in by_id:
                    self.set(module, name, by_id[id(value)])
        for function in _functions():
            if any(id(value) in by_id for value in function.__defaults__):
                defaults = tuple(by_id.get(id(value), value) for value in function.__defaults__)
                self.set(function, "__defaults__", defaults)


def install(patches: Patches, kernel: Kernel, network: Network) -> None:
    patches.replace_everywhere(
        [*_clocks(kernel), *_threads(kernel), *_randomness(kernel), *_files(kernel)]
    )
    patches.set(bcrypt, "gensalt", partial(_salt, kernel))  # no module imports it at its top
    for module in modules():
        patches.add(module, "open", partial(_open, kernel))
    for name in ORDERED:
        patches.add(importlib.import_module(f"kvorum.{name}"), "set", _OrderedSet)
    patches.set(disposal, "_check_unshared", lambda _: None)  # the disk keeps every file open
    # As without /proc: the disk knows files by name, and workers have no descriptors of their own.
    patches.set(pinned, "DESCRIPTORS", os.devnull)
    errors = SimpleNamespace(
        write=lambda text: kernel.thread.process.worker.stderr.write(text.encode())
    )
    patches.set(worker, "sys", SimpleNamespace(stderr=errors))
    run = lambda main: Loop(kernel.thread).run_until_complete(main)  # noqa: E731
    patches.set(heartbeat_thread, "asyncio", _like(asyncio, run=run))
    _install_network(patches, network)
    patches.enter_context(_async_generators())


def _install_network(patches: Patches, network: Network) -> None:
    def now(zone: tzinfo) -> datetime:
        return datetime.fromtimestamp(clock.unix_ms() / 1000, zone)

    patches.replace_everywhere([(dialing.dial_tcp, partial(tcp.dial, network))])
    patches.set(listeners, "bind", partial(tcp.ListeningSocket, network))
    patches.set(dial, "proxy_for", lambda *_: None)
    patches.set(service, "datetime", SimpleNamespace(now=now))


def _clocks(kernel: Kernel) -> list[tuple[object, object]]:
    def monotonic() -> float:
        return kernel.thread.process.monotonic() if kernel.thread else 0.0  # a check reads

    clocks = {
        "monotonic": monotonic,
        "process_time": lambda: monotonic() / 2,
        "monotonic_ns": lambda: int(monotonic() * 1e9),
        "clock_gettime": lambda _: kernel.thread.process.since_boot(),
        "time_ns": lambda: int((EPOCH_S + kernel.thread.process.since_boot()) * 1e9),
        "sleep": lambda seconds: kernel.thread.sleep(seconds),  # noqa: PLW0108 - the running thread
    }
    # Nothing else of the module: a clock that is not simulated must fail.
    module = SimpleNamespace(CLOCK_BOOTTIME=time.CLOCK_BOOTTIME, **clocks)
    return [
        (time, module),
        (clock.run_queue_s, lambda: monotonic() / 2),
        *((getattr(time, name), simulated) for name, simulated in clocks.items()),
    ]


def _threads(kernel: Kernel) -> list[tuple[object, object]]:
    classes = {
        "Thread": partial(primitives.StdlibThread, kernel),
        "Event": partial(primitives.Event, kernel),
        "Lock": partial(primitives.Lock, kernel),
    }
    return [
        (threading, SimpleNamespace(get_ident=lambda: 0, **classes)),
        *((getattr(threading, name), simulated) for name, simulated in classes.items()),
        (queue.SimpleQueue, partial(primitives.Queue, kernel)),
        (ThreadPoolExecutor, partial(primitives.SerialExecutor, kernel)),
        (sys._current_frames, lambda: {0: kernel.thread.process.host.loop.thread.frame}),
        (pool.start_worker, partial(workers.start_worker, kernel)),
        (worker.watch_input, lambda: kernel.thread.process.worker.check_input),
    ]


def _salt(kernel: Kernel, cost: int, prefix: bytes) -> bytes:
    return b"$%s$%02d$%021d." % (prefix, cost, kernel.thread.process.rng.getrandbits(64))


def _randomness(kernel: Kernel) -> list[tuple[object, object]]:
    def rng() -> random.Random:
        return kernel.thread.process.rng

    def generator() -> random.Random:
        return random.Random(rng().random())

    simulated_secrets = SimpleNamespace(
        randbits=lambda count: rng().getrandbits(count),
        token_bytes=lambda count: rng().randbytes(count),
        choice=lambda items: rng().choice(items),
    )
    return [
        (secrets, simulated_secrets),
        (random, SimpleNamespace(Random=generator, random=lambda: rng().random())),
        (random.Random, generator),
    ]


def _files(kernel: Kernel) -> list[tuple[object, object]]:
    def disk() -> Any:
        return kernel.thread.process.host.disk

    def owned(call: Callable[..., int]) -> Callable[..., int]:
        def opening(*arguments: Any) -> int:
            resources, fd = kernel.thread.process.resources, call(*arguments)
            resources[fd] = partial(os.close, fd)
            return fd

        return opening

    def write(fd: int, data: bytes) -> int:
        if fd == worker.STDOUT:
            return kernel.thread.process.worker.write(data)
        disk().allocate()
        return os.write(fd, data)

    def fallocate(fd: int, offset: int, size: int) -> None:
        disk().allocate()
        os.posix_fallocate(fd, offset, size)

    def mkstemp(*, dir: str, prefix: str) -> tuple[int, str]:
        path = f"{dir}/{prefix}{kernel.thread.process.rng.getrandbits(32):x}"
        return simulated_os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), path

    simulated_os = _like(
        os,
        open=owned(os.open),
        dup=owned(os.dup),
        close=lambda fd: kernel.thread.process.resources.pop(fd)(),
        write=write,
        pwrite=lambda *arguments: disk().pwrite(*arguments),
        posix_fallocate=fallocate,
        fsync=lambda fd: disk().fsync(fd),
        fdatasync=lambda fd: disk().fsync(fd),
        getpid=lambda: kernel.thread.process.pid,
    )
    return [
        (os, simulated_os),
        (tempfile, _like(tempfile, mkstemp=mkstemp)),
        (durable.start_writeback, lambda _: None),
    ]


def _open(kernel: Kernel, *arguments: Any, **options: Any) -> Any:
    """Open a file object, whose buffer is lost if the process is killed."""
    resources, file = kernel.thread.process.resources, open(*arguments, **options)  # noqa: SIM115
    resources.pop(file.fileno(), None)
    resources[file] = getattr(file, "raw", file).close
    return file


@contextlib.contextmanager
def _async_generators() -> Iterator[None]:
    """Close an abandoned asynchronous generator on the loop that has dropped it."""

    def finalize(generator: Any) -> None:
        if (loop := asyncio._get_running_loop()) is not None:
            loop.create_task(generator.aclose())

    hooks = sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(None, finalize)
    try:
        yield
    finally:
        sys.set_asyncgen_hooks(*hooks)
