"""What each `kvorum` command costs the members of a stock 3.6 cluster that takes writes.

    python -m bench.operations [--mb 1000] [--value-bytes 4000] [--data live,history] [--only REGEX]
    python -m bench.operations --defrag-rounds 3

One member is filled once, and its database is restored into three. A row has the most anonymous
memory that any member has added since the cluster's start, and the slowest put. The members restart
once they have grown, because Go reuses memory before it returns it.

A command that would wait for an operator is interrupted there, and a replay soon after its warning.
"""

import argparse
import os
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import grpc
from tests.support.calls import Calls
from tests.support.cluster import Cluster, start_cluster, start_member
from tests.support.console.running import start_console
from tests.support.ops_cli import KVORUM
from tests.support.servers import free_port, server_environment
from tests.support.stock import require_stock

from bench.backup_size import anonymous_mib
from kvorum.proto.rpc_pb2 import PutRequest, RequestOp, StatusRequest, TxnRequest

QUOTA = f"--quota-backend-bytes={8 << 30}"
TXN_BYTES, HISTORY_KEYS = 200_000, 100
SAMPLE_S, REPLAY_S, GROWN_MB = 0.05, 2, 60
STOPS = re.compile(r"stop it, and start|waiting for it to start|stored 0|warning: this reads")
COMMANDS = (
    "member list",
    "doctor",
    "upgrade check",
    "recover-quorum",
    "keys busy --seconds=1",
    "keys history /pods/0000001",
    "keys top",
    "keys tree /pods/000",
    "keys diff /pods/000 --from-revision={revision}",
    "keys rollback /pods/000 --to-revision={revision} --dry-run",
    "keys rollback /pods/000 --no-delete --to-revision={revision}",
    "console",
    "migrate --dry-run",
    "migrate",
    "upgrade run",
    "member add m4 --peer-url={peer}",
    "member remove {peer}",
    "member replace m3 --name=m4 --peer-url={peer} --dry-run",
    "member scale 1 --dry-run",
    "backup --store=. --keep=1",
    "keys top /pods/000000 --history",
    "keys undelete /pods/ --prefix",
    "defrag --cluster --command-timeout=10m",
)


def fill(calls: Calls, size_bytes: int, value_bytes: int, keys_max: int) -> None:
    count, batch = 0, max(1, min(TXN_BYTES // value_bytes, HISTORY_KEYS))
    value = os.urandom(value_bytes)
    while (
        count * value_bytes < size_bytes
        and calls.status_call(StatusRequest()).dbSizeInUse < size_bytes
    ):
        keys = (b"/pods/%07d" % (number % keys_max) for number in range(count, count + batch))
        puts = [RequestOp(request_put=PutRequest(key=key, value=value)) for key in keys]
        calls.txn_call(TxnRequest(success=puts))
        count += batch


@contextmanager
def filled_cluster(data: str, chosen: argparse.Namespace) -> Iterator[Cluster]:
    with start_cluster(["stock3.6"] * 3, flags=[QUOTA], wait=False) as cluster:
        flags = "--unsafe-no-fsync", "--snapshot-count=100", "--snapshot-catchup-entries=1"
        with start_member("stock3.6", QUOTA, *flags) as source:
            with Calls(source.target) as calls:
                keys_max = HISTORY_KEYS if data == "history" else 10**9
                fill(calls, chosen.mb * 10**6, chosen.value_bytes, keys_max)
            source.terminate()
            for index, member in enumerate(cluster.members):
                cluster.kill(index)
                shutil.rmtree(member.data_dir, ignore_errors=True)
                words = [
                    "snapshot",
                    "restore",
                    source.data_dir / "member/snap/db",
                    "--skip-hash-check",
                ]
                words += [f"--name={member.name}", f"--data-dir={member.data_dir}"]
                words += [f"--initial-cluster={cluster.initial_cluster}"]
                words += [f"--initial-advertise-peer-urls={cluster.advertised[index]}"]
                subprocess.run(
                    [require_stock("3.6").etcdutl, *words], check=True, capture_output=True
                )
        yield cluster


def restart(cluster: Cluster) -> dict[int, float]:
    """Return each new process with its memory."""
    for index in cluster.running():
        cluster.kill(index)
    cluster.start()
    cluster.wait_healthy()
    return {(pid := member.pids()[0]): anonymous_mib(pid) for member in cluster.members}


@dataclass
class Cost:
    added_mb: float = 0
    slowest_put_s: float = 0
    took_s: float = 0


@contextmanager
def measuring(cluster: Cluster, idle_mib: dict[int, float]) -> Iterator[Cost]:
    cost, done, begun_s = Cost(), threading.Event(), time.monotonic()

    def write(target: str) -> None:
        with Calls(target) as calls:
            while not done.wait(0.2):
                sent_s = time.monotonic()
                with suppress(grpc.RpcError):
                    calls.put(b"/leases/scheduler")
                cost.slowest_put_s = max(cost.slowest_put_s, time.monotonic() - sent_s)

    def sample() -> None:
        while not done.wait(SAMPLE_S):
            added_mib = max(anonymous_mib(pid) - idle for pid, idle in idle_mib.items())
            cost.added_mb = max(cost.added_mb, added_mib * 2**20 / 1e6)

    with ThreadPoolExecutor(4) as pool:
        tasks = [pool.submit(sample), *(pool.submit(write, one) for one in cluster.targets)]
        try:
            yield cost
        finally:
            cost.took_s = time.monotonic() - begun_s
            done.set()
    for task in tasks:
        task.result()


def run(cluster: Cluster, line: str) -> str:
    """Run a command, and return how it has ended."""
    at = f"--endpoints={cluster.endpoints[0]}"
    if line == "console":
        with start_console(at) as console:
            console.call("usage", prefix="/pods/000", depth=1)
            console.call("history", key="/pods/0000001")
        return "exit 0"
    (home := cluster.folder / "home").mkdir()
    with subprocess.Popen(
        [*KVORUM, *line.split(), at],
        cwd=home,
        env=server_environment({"XDG_STATE_HOME": str(home)}),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        if stop := next(filter(None, map(STOPS.search, process.stdout)), None):
            time.sleep(REPLAY_S * stop[0].startswith("warning"))
            process.terminate()
        process.communicate()
    shutil.rmtree(home)
    return f"at '{stop[0]}'" if stop else f"exit {process.returncode}"


def measure_commands(cluster: Cluster, only: str) -> None:
    idle_mib, cost = restart(cluster), Cost()
    status, peer = cluster.status(0), f"http://127.0.0.1:{free_port()}"
    print(f"{status.dbSize / 1e6:.0f} MB in {status.header.revision} revisions")
    print(f"{'':56} added MB  slowest put ms       s")
    for line in filter(re.compile(only).search, COMMANDS):
        if cost.added_mb > GROWN_MB:
            idle_mib = restart(cluster)
        with measuring(cluster, idle_mib) as cost:
            end = run(
                cluster,
                line.format(revision=status.header.revision, peer=peer),
            )
        figures = f"{cost.added_mb:8.0f} {1000 * cost.slowest_put_s:15.0f} {cost.took_s:7.1f}"
        print(f"{line:56.56} {figures}  {end}", flush=True)


def compare_defrag(cluster: Cluster, rounds: int) -> None:
    idle_mib, etcdctl = restart(cluster), require_stock("3.6").etcdctl
    words = [*COMMANDS[-1].split(), f"--endpoints={cluster.endpoints[0]}"]
    subprocess.run([etcdctl, *words], check=True, capture_output=True)  # the first one differs
    for _ in range(rounds):
        with measuring(cluster, idle_mib) as ours:
            assert run(cluster, COMMANDS[-1]) == "exit 0"
        with measuring(cluster, idle_mib) as compacting:
            assert run(cluster, f"{COMMANDS[-1]} --compaction") == "exit 0"
        with measuring(cluster, idle_mib) as stock:
            subprocess.run([etcdctl, *words], check=True, capture_output=True)
        for name, cost in {"etcdctl": stock, "kvorum": ours, "with compaction": compacting}.items():
            print(f"{name:16}{cost.took_s:6.1f} s {cost.took_s / stock.took_s:5.2f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mb", type=int, default=1000)
    parser.add_argument("--value-bytes", type=int, default=4000)
    parser.add_argument("--data", default="live,history")
    parser.add_argument("--only", default="", help="a regular expression for the commands")
    parser.add_argument("--defrag-rounds", type=int, help="only compare defrag with etcdctl's")
    chosen = parser.parse_args()
    for data in ["live"] if chosen.defrag_rounds else chosen.data.split(","):
        print(f"as {data} data", flush=True)
        with filled_cluster(data, chosen) as cluster:
            if chosen.defrag_rounds:
                compare_defrag(cluster, chosen.defrag_rounds)
            else:
                measure_commands(cluster, chosen.only)


if __name__ == "__main__":
    main()
