"""What checksums and the scrub cost: `python -m bench.checksums BEFORE AFTER`.

BEFORE is the `etcd` of 0.9.0, which has neither. A VM's speed drifts within seconds, so both
programs get the same load at the same time where that is possible.
"""

import argparse
import os
import shlex
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.support.calls import Calls
from tests.support.servers import Server
from tests.support.waiting import wait_until

from bench import arguments
from bench.arguments import ROOT, SERVERS, between
from bench.data_files import MIB, make_snapshot
from bench.large_database import DEADLINE_S, ETCDCTL, member, put_until, run
from bench.loadgen import build, load
from bench.production import new_server
from bench.ratios import median_ratio
from bench.scale import processor_s
from kvorum.proto.rpc_pb2 import MoveLeaderRequest, StatusRequest
from kvorum.server.maintenance.scrubber import START_DELAY_S

VALUE_BYTES, LIST_KEYS, LOAD_S = 4000, 10_000, 8
SCRUB_ENDED = "kvorum_db_last_scrub_timestamp_seconds"

Row = tuple[str, list[tuple[float, float]]]
"""A figure's name, and for each round its value without and with the feature."""


def spent_s(servers: list[Server], work: Callable[[], object]) -> tuple[float, float]:
    """Return the CPU time that each of two members takes during `work`."""
    before = [processor_s(server) for server in servers]
    work()
    return processor_s(servers[0]) - before[0], processor_s(servers[1]) - before[1]


def as_followers(commands: list[str], folder: str, rounds: int) -> Iterator[Row]:
    """Measure both programs as followers of stock, in one cluster."""
    program = build()
    servers = [
        new_server(command, folder, f"f{number}")
        for number, command in enumerate([*commands, SERVERS["stock 3.6"]])
    ]
    cluster = ",".join(f"{server.name}={server.peer_url}" for server in servers)
    with ExitStack() as stack:
        for server in servers:
            server.extra_flags = [f"--initial-cluster={cluster}"]
            server.start()
            stack.callback(server.kill9)
        for server in servers:
            server.wait_ready()
        with Calls(servers[2].target) as calls:
            stock_id = calls.status_call(StatusRequest()).header.member_id
        leader = next(server for server in servers if server.metric("etcd_server_is_leader"))
        with Calls(leader.target) as calls:
            calls.move_leader_call(MoveLeaderRequest(targetID=stock_id))

        def kubernetes(number: int) -> None:
            order = [servers[number % 2], servers[1 - number % 2], servers[2]]
            targets = ",".join(server.target for server in order)
            load(program, "kubernetes", targets, rate=0, seconds=LOAD_S, clients=96)

        def lists(total: int, **flags: object) -> None:
            job = partial(load, program, "list", prefix="list/", total=total, **flags)
            with ThreadPoolExecutor() as threads:
                list(threads.map(job, [server.target for server in servers[:2]]))

        costs = [spent_s(servers, partial(kubernetes, number)) for number in range(rounds)]
        yield "CPU under Kubernetes' load, s", costs
        for size in (256, VALUE_BYTES):
            fill = {"keys": LIST_KEYS, "revisions": 1, "value_size": size, "clients": 100}
            load(program, "fill", servers[2].target, prefix="list/", **fill)
            walk = partial(lists, 600, mode="walk", limit=500)
            costs = [spent_s(servers, walk) for _ in range(rounds)]
            yield f"CPU of lists in pages, values of {size} B, s", costs


def put_p99_ms(server: Server, meanwhile: Callable[[], object]) -> float:
    done = threading.Event()
    with ThreadPoolExecutor() as threads:
        puts = threads.submit(put_until, done, server.target)
        try:
            meanwhile()
        finally:
            done.set()
        return puts.result()


def beside_scrub(server: Server) -> tuple[float, float]:
    """Start the member. Returns the puts' p99 after its first scrub, and during it."""
    server.restart(deadline_s=DEADLINE_S)
    time.sleep(START_DELAY_S)
    started_s = time.monotonic()
    has_ended = partial(server.metric, SCRUB_ENDED)
    wait = partial(wait_until, has_ended, "no end of the scrub", timeout_s=DEADLINE_S, interval_s=1)
    during = put_p99_ms(server, wait)
    took_s = time.monotonic() - started_s
    print(f"a scrub took {took_s:.0f} s", flush=True)
    return put_p99_ms(server, partial(time.sleep, min(took_s, 30))), during


def start_s(server: Server, command: str) -> float:
    server.terminate()
    server.command = shlex.split(command)
    started_s = time.monotonic()
    server.restart(deadline_s=DEADLINE_S)
    return time.monotonic() - started_s


def large_member(commands: list[str], folder: Path, rounds: int, mebibytes: int) -> Iterator[Row]:
    """Upgrade a member with a large database."""
    before, after = commands
    rows, snapshot = mebibytes * MIB // 4096, folder / "snapshot.db"
    server = member(shlex.split(before), folder, "m1")
    make_snapshot(snapshot, rows, rows // 2, VALUE_BYTES)
    restore = [ROOT / ".stock/3.6/bin/etcdutl", "snapshot", "restore", snapshot, "--name=m1"]
    restore += [f"--data-dir={server.data_dir}", f"--initial-cluster=m1={server.peer_url}"]
    run(*restore, f"--initial-advertise-peer-urls={server.peer_url}")
    snapshot.unlink()
    database = server.data_dir / "member/snap/db"
    with ExitStack() as stack:
        stack.callback(server.stop)
        server.restart(deadline_s=DEADLINE_S)
        # That takes the snapshot's checksums away.
        run(ETCDCTL, f"--endpoints={server.target}", f"--command-timeout={DEADLINE_S}s", "defrag")
        server.terminate()
        os.sync()
        server.command, size = shlex.split(after), database.stat().st_size
        yield "put p99 during the scrub that adds checksums, ms", [beside_scrub(server)]
        yield "file after that scrub, MiB", [(size / MIB, database.stat().st_size / MIB)]
        server.terminate()
        yield "put p99 during a later scrub, ms", [beside_scrub(server)]
        yield "start, s", [(start_s(server, before), start_s(server, after)) for _ in range(rounds)]


def show(rows: Iterator[Row]) -> None:
    for name, pairs in rows:
        without, with_it = map(statistics.median, zip(*pairs, strict=True))
        ratios = [new / old for old, new in pairs]
        ratio = median_ratio(ratios) or f"{statistics.median(ratios):.2f}"
        print(f"{name}: {without:.2f} without, {with_it:.2f} with, ratio {ratio}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.checksums", description=__doc__)
    parser.add_argument("commands", nargs=2, metavar="COMMAND")
    parser.add_argument("--mebibytes", type=between(64, 8192), default=2048, help="of the database")
    parser.add_argument("--rounds", type=arguments.ROUNDS, default=6)
    chosen = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
        show(as_followers(chosen.commands, folder, chosen.rounds))
        show(large_member(chosen.commands, Path(folder), chosen.rounds, chosen.mebibytes))


if __name__ == "__main__":
    arguments.run(main)
