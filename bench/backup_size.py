"""Time and peak memory of a full backup and a restore, beside stock's snapshot save and restore.

    python -m bench.backup_size [MIB ...]

The source is a member of stock 3.6 with incompressible values of 2 KiB, compacted as Kubernetes'
is. Memory is the peak of anonymous pages, sampled every 20 ms: mapped files are page cache.
"""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.support.calls import Calls
from tests.support.ops_cli import KVORUM
from tests.support.servers import start_server
from tests.support.stock import require_stock_36

from kvorum.proto.rpc_pb2 import PutRequest, RequestOp, StatusRequest, TxnRequest

VALUE_BYTES, PUTS_PER_TXN = 2048, 128
SAMPLE_S = 0.02


def fill(calls: Calls, size_mib: int) -> int:
    """Write until the database has that size. Return the number of keys."""
    count = 0
    while calls.status_call(StatusRequest()).dbSizeInUse < size_mib << 20:
        keys = (b"/registry/pods/%s" % os.urandom(12).hex().encode() for _ in range(PUTS_PER_TXN))
        puts = [PutRequest(key=key, value=os.urandom(VALUE_BYTES)) for key in keys]
        done = calls.txn_call(TxnRequest(success=[RequestOp(request_put=put) for put in puts]))
        count += PUTS_PER_TXN
    calls.compact(done.header.revision - 1)
    return count


def anonymous_mib(pid: int) -> float:
    with contextlib.suppress(OSError, IndexError):
        return int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0]) / 1024
    return 0.0


def children_of(pid: int) -> list[int]:
    with contextlib.suppress(OSError):
        lists = Path(f"/proc/{pid}/task").glob("*/children")
        return [int(child) for one in lists for child in one.read_text().split()]
    return []


def measure(title: str, *command: object) -> None:
    own_mib = child_mib = 0.0
    begun_s, used = time.monotonic(), os.times()
    with (
        tempfile.TemporaryFile() as log,
        subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL, stderr=log) as process,
    ):
        while process.poll() is None:
            own_mib = max(own_mib, anonymous_mib(process.pid))
            child_mib = max(child_mib, sum(map(anonymous_mib, children_of(process.pid))))
            time.sleep(SAMPLE_S)
        log.seek(0)
        assert process.returncode == 0, log.read()[-1000:]
    cpu_s = sum(os.times()[2:4]) - sum(used[2:4])
    child = f" + {child_mib:.0f} MiB in the verifying member" if child_mib > 10 else ""
    took_s = time.monotonic() - begun_s
    print(
        f"  {title:26} {took_s:6.1f} s  {cpu_s:6.1f} CPU s  {own_mib:4.0f} MiB{child}", flush=True
    )


def main() -> None:
    stock = require_stock_36()
    for size_mib in map(int, sys.argv[1:] or ("256", "1024")):
        with (
            tempfile.TemporaryDirectory() as name,
            start_server(str(stock.etcd), extra_flags=["--unsafe-no-fsync"]) as server,
            Calls(server.target) as calls,
        ):
            print(f"{size_mib} MiB, {fill(calls, size_mib)} keys", flush=True)
            folder, endpoints = Path(name), f"--endpoints={server.target}"
            snapshot, data, store = folder / "snapshot.db", folder / "data", f"--store={folder}"
            measure("etcdctl snapshot save", stock.etcdctl, endpoints, "snapshot", "save", snapshot)
            restore = ["snapshot", "restore", snapshot, f"--data-dir={data}"]
            measure("etcdutl snapshot restore", stock.etcdutl, *restore)
            shutil.rmtree(data)
            snapshot.unlink()
            measure("kvorum backup --once", *KVORUM, "backup", "--once", store, endpoints)
            measure("kvorum restore", *KVORUM, "restore", store, f"--data-dir={data}")


if __name__ == "__main__":
    main()
