"""Maintenance of a database of gigabytes, beside stock 3.6: `python -m bench.large_database 0.8 8`.

The database has values of 2 kB, and two revisions of each key. It needs three times its size on
disk. Memory is the peak of anonymous pages, sampled every 50 ms, of the processes that do the work:
mapped files are page cache. Meanwhile 100 puts/s go to the member, timed from when they are due.
"""

import argparse
import os
import shlex
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import grpc
from tests.support.calls import Calls
from tests.support.servers import Server, free_port
from tests.support.waiting import wait_until

from bench import arguments
from bench.arguments import ROOT, commands_of
from bench.backup_size import anonymous_mib, children_of
from bench.data_files import make_snapshot
from kvorum.proto.rpc_pb2 import CompactionRequest, MemberAddRequest, PutRequest
from kvorum.server.maintenance.index_saver import CHANGES_MIN

VALUE_BYTES, ROW_BYTES = 2000, 4096
"""Both databases need a page for such a row."""
PUT_INTERVAL_S, SAMPLE_S, DEADLINE_S = 0.01, 0.05, 1800
ETCDCTL = str(ROOT / ".stock/3.6/bin/etcdctl")

Row = tuple[str, float, float, float | None]
"""The step, its seconds, its peak MiB, and the p99 of concurrent puts in ms."""


def put_until(done: threading.Event, target: str) -> float:
    """Return the p99 latency in ms. A put that fails counts with the time that it took."""
    latencies: list[float] = []
    with Calls(target) as calls:
        calls.put(b"concurrent")
        count, due_s = 0, time.monotonic()
        while not count or not done.wait(max(0, due_s - time.monotonic())):
            put = calls.put_call.future(PutRequest(key=b"concurrent", value=bytes(VALUE_BYTES)))
            put.add_done_callback(lambda _, due_s=due_s: latencies.append(time.monotonic() - due_s))
            count, due_s = count + 1, due_s + PUT_INTERVAL_S
        wait_until(lambda: len(latencies) == count, "puts are unanswered", timeout_s=DEADLINE_S)
    return sorted(latencies)[int(0.99 * (count - 1))] * 1000


def timed(step: str, work: Callable[[], object], target: str = "") -> Row:
    """Run `work`. The memory is that of the largest child process, with its own children."""
    done, peak_mib = threading.Event(), 0.0
    os.sync()
    with ThreadPoolExecutor() as threads:
        puts = threads.submit(put_until, done, target) if target else None
        started_s, working = time.monotonic(), threads.submit(work)
        while not working.done():
            for child in children_of(os.getpid()):
                peak_mib = max(peak_mib, sum(map(anonymous_mib, [child, *children_of(child)])))
            with suppress(TimeoutError):
                working.exception(SAMPLE_S)
        took_s = time.monotonic() - started_s
        done.set()
        working.result()
        return step, took_s, peak_mib, puts and puts.result()


def run(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True, capture_output=True)


def member(command: list[str], folder: Path, name: str) -> Server:
    return Server(
        command=command,
        name=name,
        data_dir=folder / name,
        log_path=folder / f"{name}.log",
        client_port=free_port(),
        peer_port=free_port(),
        extra_flags=[f"--quota-backend-bytes={12 << 30}"],
    )


def join(first: Server, second: Server) -> None:
    """Add `second` as a learner, and wait until it has the revision that `first` has now."""
    with Calls(first.target) as calls:
        calls.member_add_call(MemberAddRequest(peerURLs=[second.peer_url], isLearner=True))
        revision = calls.revision()
    members = f"m1={first.peer_url},m2={second.peer_url}"
    second.extra_flags += [f"--initial-cluster={members}", "--initial-cluster-state=existing"]
    second.start()
    with Calls(second.target) as calls:

        def caught_up() -> bool | None:
            with suppress(grpc.RpcError):
                return calls.get(b"a", serializable=True).header.revision >= revision or None
            return None

        wait_until(
            caught_up, "the new member does not catch up", timeout_s=DEADLINE_S, interval_s=SAMPLE_S
        )


def steps(name: str, command: list[str], rows: int, folder: Path) -> Iterator[Row]:
    snapshot = folder / "snapshot.db"
    first, second = member(command, folder, "m1"), member(command, folder, "m2")
    etcdutl = [*command[:-1], f"{command[-1]}utl"]
    etcdctl = [ETCDCTL, f"--endpoints={first.target}", f"--command-timeout={DEADLINE_S}s"]
    make_snapshot(snapshot, rows, rows // 2, VALUE_BYTES)
    restore = [*etcdutl, "snapshot", "restore", snapshot, f"--data-dir={first.data_dir}"]
    restore += ["--name=m1", f"--initial-cluster=m1={first.peer_url}"]
    yield timed("restore", lambda: run(*restore, f"--initial-advertise-peer-urls={first.peer_url}"))
    snapshot.unlink()
    with ExitStack() as stack:
        stack.callback(first.stop)
        yield timed("first start", lambda: first.restart(deadline_s=DEADLINE_S))
        if not name.startswith("stock") and rows >= CHANGES_MIN:  # as after a minute of uptime
            index = first.data_dir / "member/snap/db.keys"
            wait_until(index.exists, "the index is not saved", timeout_s=DEADLINE_S)
        save = [*etcdctl, "snapshot", "save", snapshot]
        yield timed("snapshot", lambda: run(*save), first.target)
        snapshot.unlink()
        first.kill9()
        yield timed("restart after kill -9", lambda: first.restart(deadline_s=DEADLINE_S))
        stack.callback(second.stop)
        yield timed("new member", lambda: join(first, second), first.target)
        second.kill9()
        with Calls(first.target) as calls:
            request = CompactionRequest(revision=calls.revision(), physical=True)
            yield timed("compaction", lambda: calls.compact_call(request), first.target)
        yield timed("defragmentation", lambda: run(*etcdctl, "defrag"), first.target)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.large_database", description=__doc__)
    parser.add_argument("sizes", nargs="+", type=float, metavar="GIB")
    parser.add_argument(
        "--servers", nargs="+", default=["stock 3.6", "compiled"], metavar="NAME[=COMMAND]"
    )
    chosen = parser.parse_args()
    commands = commands_of(chosen.servers, parser)
    for size in chosen.sizes:
        for name, command in commands.items():
            print(f"{size:g} GiB, {name}", flush=True)
            with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
                rows = int(size * 2**30 / ROW_BYTES)
                measured = steps(name, shlex.split(command), rows, Path(folder))
                for step, took_s, peak_mib, p99_ms in measured:
                    puts = "" if p99_ms is None else f"  put p99 {p99_ms:8.1f} ms"
                    print(f"  {step:22} {took_s:7.1f} s {peak_mib:6.0f} MiB{puts}", flush=True)


if __name__ == "__main__":
    arguments.run(main)
