"""What is measured: the jobs, their sizes and their figures.

A job gets a running server and returns its figures. Jobs that need nothing get a fresh server with
an empty directory each; the jobs of the filled store share one server, one after the other, because
filling it takes longer than they do.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from tests.support.servers import Server

from bench import h2load
from bench.loadgen import LoadError, load, start_ready_probe
from bench.results import Figures
from kvorum.client import Client
from kvorum.proto.auth_pb2 import Permission
from kvorum.proto.ranges import prefix_end
from kvorum.proto.rpc_pb2 import PutRequest, RangeRequest

STORE_PREFIX = "store/"
LIST_PREFIX = "list/"
STARTUP_DEADLINE_S = 120.0
MIB = 1 << 20
LOGIN = {"user": "writer", "password": "of the bench"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Sizes:
    """How much load. Both servers get the same."""

    single_puts: int = 4_000
    puts: int = 100_000
    gets: int = 150_000
    txns: int = 80_000
    warmup: int = 2_000
    list_keys: int = 10_000
    full_lists: int = 100
    page_lists: int = 2_000
    page_list_s: int = 8
    page_walks: int = 400
    store_keys: int = 200_000
    store_revisions: int = 2
    store_value_bytes: int = 512
    watchers: int = 1_000
    watch_puts: int = 200
    watch_puts_per_s: float = 20
    many_watchers: int = 100_000
    many_streams: int = 1_000
    leases: int = 100_000
    keep_alives: int = 50_000
    handshakes: int = 10_000
    login_s: int = 5
    posted_puts: int = 300_000
    posted_gets: int = 500_000
    large_keys: int = 1_000_000


FULL = Sizes()
QUICK = Sizes(
    single_puts=1_000,
    puts=20_000,
    gets=30_000,
    txns=20_000,
    warmup=500,
    full_lists=20,
    page_lists=500,
    page_list_s=3,
    page_walks=40,
    store_keys=20_000,
    watch_puts=60,
    many_watchers=10_000,
    many_streams=100,
    leases=10_000,
    keep_alives=5_000,
    handshakes=2_000,
    login_s=2,
    posted_puts=40_000,
    posted_gets=80_000,
    large_keys=20_000,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Figure:
    """One number of a job."""

    name: str
    unit: str


@dataclass(slots=True)
class Run:
    """What a job gets: a server, and what it needs to put load on it."""

    program: Path
    server: Server
    sizes: Sizes
    flags: dict[str, str] = field(default_factory=dict)
    """Of every load: the files of TLS."""

    def load(self, job: str, **flags: object) -> dict[str, Any]:
        return load(self.program, job, self.server.target, **flags, **self.flags)


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """One row group of the result."""

    name: str
    about: str
    measure: Callable[[Run], Figures]
    figures: tuple[Figure, ...] = field(default_factory=tuple)
    on_store: bool = False
    is_tls: bool = False
    """Only of use with `--tls`."""
    is_posted: bool = False
    """Its load comes from h2load."""


def _rate(unit: str = "requests/s") -> Figure:
    return Figure(name="throughput", unit=unit)


def _latency(name: str) -> Figure:
    return Figure(name=name, unit="ms")


def _standard(report: dict[str, Any]) -> Figures:
    latency = report["latency_ms"]
    return {"throughput": report["per_second"], "p50": latency["p50"], "p99": latency["p99"]}


def _put(clients: int, conns: int) -> Callable[[Run], Figures]:
    def measure(run: Run) -> Figures:
        sizes = run.sizes
        total = sizes.single_puts if clients == 1 else sizes.puts
        warmup = min(sizes.warmup, total // 10)
        return _standard(run.load("put", clients=clients, conns=conns, total=total, warmup=warmup))

    return measure


def _get(*, serializable: bool) -> Callable[[Run], Figures]:
    def measure(run: Run) -> Figures:
        sizes = run.sizes
        run.load("fill", prefix=LIST_PREFIX, keys=10_000, revisions=1, clients=100, conns=10)
        report = run.load(
            "range",
            prefix=LIST_PREFIX,
            clients=100,
            conns=10,
            total=sizes.gets,
            warmup=sizes.warmup,
            serializable=serializable,
        )
        return _standard(report)

    return measure


def _txn(run: Run) -> Figures:
    sizes = run.sizes
    return _standard(run.load("txn", clients=100, conns=10, total=sizes.txns, warmup=sizes.warmup))


def _handshake(run: Run) -> Figures:
    return _standard(run.load("handshake", clients=20, total=run.sizes.handshakes))


async def _enable_auth(server: Server) -> None:
    """From now on `LOGIN` may write the keys of the load, and no others."""
    user = LOGIN["user"]
    async with Client([server.target]) as client:
        for name in ("root", user):
            await client.auth.user_add(name, LOGIN["password"])
            await client.auth.role_add(name)
            await client.auth.user_grant_role(name, name)
        keys = b"bench/", prefix_end(b"bench/")
        await client.auth.role_grant_permission(user, Permission.READWRITE, *keys)
        await client.auth.enable()


def _auth(run: Run) -> Figures:
    asyncio.run(_enable_auth(run.server))
    run = replace(run, flags=run.flags | LOGIN)
    figures = _put(100, 10)(run)
    logins = run.load("login", clients=10, seconds=run.sizes.login_s)
    return figures | {"logins": logins["per_second"]}


def _full_list(clients: int) -> Callable[[Run], Figures]:
    def measure(run: Run) -> Figures:
        keys = run.sizes.list_keys
        run.load("fill", prefix=LIST_PREFIX, keys=keys, revisions=1, clients=100, conns=10)
        total = run.sizes.full_lists
        flags = {"clients": clients, "conns": clients, "total": total, "warmup": clients * 2}
        return _standard(run.load("list", prefix=LIST_PREFIX, mode="full", expect=keys, **flags))

    return measure


def _watch(run: Run) -> Figures:
    sizes = run.sizes
    report = run.load(
        "watch",
        clients=sizes.watchers,
        conns=10,
        total=sizes.watch_puts,
        rate=sizes.watch_puts_per_s,
    )
    return {"p50": report["latency_ms"]["p50"], "p99": report["latency_ms"]["p99"]}


def _watch_flood(run: Run) -> Figures:
    sizes = run.sizes
    report = run.load("watch", clients=sizes.watchers, conns=10, total=sizes.watch_puts, rate=0)
    return {"throughput": report["per_second"]}


def _watchers(run: Run) -> Figures:
    sizes = run.sizes
    many = {"clients": sizes.many_watchers, "conns": sizes.many_streams}
    own = run.load("watch", mode="own-key", total=2_000, rate=100, **many)
    one = run.load("watch", mode="prefix", total=10, rate=0.2, seconds=100, **many)
    return {
        "own-key p99": own["latency_ms"]["p99"],
        "one-prefix p99": one["latency_ms"]["p99"],
        # The watchers have disconnected by now, and the server may have freed their memory.
        "memory": run.server.memory_bytes() / MIB,
        "peak memory": sum(map(_peak_resident_bytes, run.server.pids())) / MIB,
    }


def _peak_resident_bytes(pid: int) -> int:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * 1024


def _lease(run: Run) -> Figures:
    sizes = run.sizes
    report = run.load(
        "lease", clients=100, conns=10, total=sizes.leases, keepalives=sizes.keep_alives
    )
    return {
        "throughput": report["per_second"],
        "p99": report["latency_ms"]["p99"],
        "keep-alives": report["extra"]["keepalive_per_second"],
        "memory": run.server.memory_bytes() / MIB,
    }


def _fill(run: Run) -> Figures:
    sizes = run.sizes
    report = run.load(
        "fill",
        prefix=STORE_PREFIX,
        keys=sizes.store_keys,
        revisions=sizes.store_revisions,
        value_size=sizes.store_value_bytes,
        clients=200,
        conns=10,
    )
    return {"throughput": report["per_second"], "memory": run.server.memory_bytes() / MIB}


def _page_list(clients: int) -> Callable[[Run], Figures]:
    def measure(run: Run) -> Figures:
        sizes = run.sizes
        # Twenty times apart, the two servers need another bound each: requests or time.
        flags = {"clients": clients, "conns": clients, "total": sizes.page_lists}
        flags |= {"seconds": sizes.page_list_s, "warmup": clients * 2}
        return _standard(
            run.load(
                "list",
                prefix=STORE_PREFIX,
                mode="first",
                limit=500,
                expect=sizes.store_keys,
                **flags,
            )
        )

    return measure


def _page_walk(run: Run) -> Figures:
    total = run.sizes.page_walks
    return _standard(run.load("list", prefix=STORE_PREFIX, mode="walk", limit=500, total=total))


def _restart(run: Run) -> Figures:
    run.server.terminate()
    probe = start_ready_probe(run.program, run.server.target, STARTUP_DEADLINE_S)
    began = time.monotonic()
    run.server.start()
    _, error = probe.communicate(timeout=STARTUP_DEADLINE_S + 10)
    took = time.monotonic() - began
    if probe.returncode != 0:
        raise LoadError(f"restart: {error.strip()}")
    return {"start-up": took, "memory": run.server.memory_bytes() / MIB}


def _large(run: Run) -> Figures:
    """A store that grows in two steps, with a restart behind each. A key has 2.3 revisions."""
    figures, tenth = {}, run.sizes.large_keys // 10
    for folder, keys, name in (
        ("a/", 3 * tenth, "start-up at 30 %"),
        ("b/", 7 * tenth, "start-up"),
    ):
        flags = {"prefix": STORE_PREFIX + folder, "value_size": 128, "clients": 1000, "conns": 10}
        run.load("fill", keys=keys, revisions=2, **flags)
        run.load("fill", keys=keys * 3 // 10, revisions=1, **flags)
        figures["memory before"] = run.server.memory_bytes() / MIB
        restarted = _restart(run)
        figures |= {name: restarted["start-up"], "memory": restarted["memory"]}
    pages = _page_list(1)(replace(run, sizes=replace(run.sizes, store_keys=10 * tenth)))
    return figures | {"page p50": pages["p50"]}


_POSTED_KEY = b"bench/key-000001"


def _posted_put(run: Run) -> Figures:
    message = PutRequest(key=_POSTED_KEY, value=bytes(range(256))).SerializeToString()
    return h2load.post(run.server, "Put", message, run.sizes.posted_puts)


def _posted_get(run: Run) -> Figures:
    _posted_put(replace(run, sizes=replace(run.sizes, posted_puts=1_000)))
    message = RangeRequest(key=_POSTED_KEY).SerializeToString()
    return h2load.post(run.server, "Range", message, run.sizes.posted_gets)


def _posted() -> tuple[Figure, ...]:
    return (
        Figure(name="busiest", unit="µs of the busiest thread"),
        Figure(name="processor", unit="µs of all threads"),
        _rate(),
    )


def _memory() -> Figure:
    return Figure(name="memory", unit="MiB")


_LIST = (_latency("p50"), _latency("p99"))

JOBS: tuple[Job, ...] = (
    Job(
        name="posted-put",
        about="puts of h2load, 10 connections with 100 streams each",
        measure=_posted_put,
        figures=_posted(),
        is_posted=True,
    ),
    Job(
        name="posted-get",
        about="linearizable gets of h2load, 10 connections with 100 streams each",
        measure=_posted_get,
        figures=_posted(),
        is_posted=True,
    ),
    Job(
        name="put1",
        about="puts, 1 client",
        measure=_put(1, 1),
        figures=(_latency("p50"), _latency("p99"), _rate()),
    ),
    Job(
        name="put100",
        about="puts, 100 clients on 10 connections",
        measure=_put(100, 10),
        figures=(_rate(), _latency("p50"), _latency("p99")),
    ),
    Job(
        name="put1000",
        about="puts, 1,000 clients on 10 connections",
        measure=_put(1000, 10),
        figures=(_rate(), _latency("p50"), _latency("p99")),
    ),
    Job(
        name="get",
        about="linearizable gets, 100 clients on 10 connections",
        measure=_get(serializable=False),
        figures=(_rate(), _latency("p50"), _latency("p99")),
    ),
    Job(
        name="getser",
        about="serializable gets, 100 clients on 10 connections",
        measure=_get(serializable=True),
        figures=(_rate(), _latency("p50"), _latency("p99")),
    ),
    Job(
        name="txn",
        about="compare and put, else get; 100 clients on 10 connections",
        measure=_txn,
        figures=(_rate(), _latency("p50"), _latency("p99")),
    ),
    Job(
        name="handshake",
        about="new connections, both sides with a certificate; 20 clients",
        measure=_handshake,
        figures=(_rate("connections/s"), _latency("p50"), _latency("p99")),
        is_tls=True,
    ),
    Job(
        name="auth",
        about="puts of a user with one role, 100 clients; then that user's logins, 10 clients",
        measure=_auth,
        figures=(
            _rate(),
            _latency("p99"),
            Figure(name="logins", unit="logins/s"),
        ),
    ),
    Job(
        name="large",
        about="1,000,000 keys with 2,300,000 revisions of 128 B: restarts, memory, a page of 500",
        measure=_large,
        figures=(
            Figure(name="start-up at 30 %", unit="s"),
            Figure(name="start-up", unit="s"),
            Figure(name="memory before", unit="MiB"),
            _memory(),
            _latency("page p50"),
        ),
    ),
    Job(
        name="listfull",
        about="all of 10,000 keys in one answer, 1 client",
        measure=_full_list(1),
        figures=(_rate("lists/s"), *_LIST),
    ),
    Job(
        name="listfull8",
        about="all of 10,000 keys in one answer, 8 clients",
        measure=_full_list(8),
        figures=(_rate("lists/s"), *_LIST),
    ),
    Job(
        name="watch",
        about="1,000 watchers on 10 streams, paced puts: issue to receipt",
        measure=_watch,
        figures=(_latency("p50"), _latency("p99")),
    ),
    Job(
        name="watchflood",
        about="1,000 watchers on 10 streams, each put after the last delivery",
        measure=_watch_flood,
        figures=(_rate("events/s"),),
    ),
    Job(
        name="watchers",
        about="100,000 watchers on 1,000 streams: each of a key of its own, then all of one prefix",
        measure=_watchers,
        figures=(
            _latency("own-key p99"),
            _latency("one-prefix p99"),
            _memory(),
            Figure(name="peak memory", unit="MiB"),
        ),
    ),
    Job(
        name="lease",
        about="100,000 leases granted and kept alive, 100 clients",
        measure=_lease,
        figures=(
            _rate("grants/s"),
            _latency("p99"),
            Figure(name="keep-alives", unit="messages/s"),
            _memory(),
        ),
    ),
    Job(
        name="fill",
        about="200,000 keys of 512 B written twice, 200 clients",
        measure=_fill,
        figures=(_rate("puts/s"), _memory()),
        on_store=True,
    ),
    Job(
        name="list500",
        about="limit=500 over the 200,000 keys, 1 client",
        measure=_page_list(1),
        figures=(_rate("lists/s"), *_LIST),
        on_store=True,
    ),
    Job(
        name="list500x8",
        about="limit=500 over the 200,000 keys, 8 clients",
        measure=_page_list(8),
        figures=(_rate("lists/s"), *_LIST),
        on_store=True,
    ),
    Job(
        name="walk",
        about="page after page of 500 keys at one revision, 1 client",
        measure=_page_walk,
        figures=(_rate("pages/s"), *_LIST),
        on_store=True,
    ),
    Job(
        name="restart",
        about="restart with the 200,000 keys and 400,000 revisions",
        measure=_restart,
        figures=(
            Figure(name="start-up", unit="s"),
            _memory(),
        ),
        on_store=True,
    ),
)

JOBS_BY_NAME = {job.name: job for job in JOBS}
SERVER_ALONE = ("posted-put", "posted-get", "large")
"""Jobs that run with `--server`, or when they are named."""
SERVER_JOBS = (*SERVER_ALONE, "put1", "txn")


def batches(names: list[str]) -> list[list[Job]]:
    """The jobs that share a server, in order. Jobs on the filled store come last, behind `fill`."""
    chosen = [job for job in JOBS if job.name in names]
    on_store = [job for job in chosen if job.on_store]
    if on_store and on_store[0].name != "fill":
        on_store.insert(0, JOBS_BY_NAME["fill"])
    alone = [[job] for job in chosen if not job.on_store]
    return [*alone, on_store] if on_store else alone
