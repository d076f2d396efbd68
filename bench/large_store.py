"""Whether the cost of a backup store depends on the segments of its old backups.

    python -m bench.large_store [SEGMENTS ...]

The store is a directory with 365 backups. The view's time is the best of five.
"""

import os
import sys
import tempfile
import time
from pathlib import Path

from tests.support.cluster import start_cluster
from tests.support.console.running import start_console
from tests.support.ops.backup.large_store import fill_store
from tests.support.ops_cli import KVORUM

from bench.backup_size import anonymous_mib, children_of, measure

BACKUPS, VIEWS = 365, 5


def measure_view(*flags: str) -> None:
    others = set(children_of(os.getpid()))
    with start_console(*flags) as console:
        (pid,) = set(children_of(os.getpid())) - others
        times = []
        for _ in range(VIEWS):
            begun_s = time.monotonic()
            console.call("backups", coverage=True, recent=True)
            console.call("restore-command")
            times.append(time.monotonic() - begun_s)
        print(f"  {'the Backups view':26} {min(times):6.2f} s {anonymous_mib(pid):19.0f} MiB")


def main() -> None:
    with start_cluster(["stock3.6"]) as cluster:
        cluster_id = f"{cluster.status(0).header.cluster_id:x}"
        for segments in map(int, sys.argv[1:] or ("10", "1000")):
            with tempfile.TemporaryDirectory() as store:
                fill_store(Path(store), BACKUPS, segments, cluster_id)
                print(f"{BACKUPS} backups with {segments} segments each", flush=True)
                flags = f"--store={store}", f"--endpoints={cluster.endpoints[0]}"
                measure_view(*flags)
                keep = BACKUPS
                for removed in (0, 10, 20):
                    keep -= removed
                    measure(
                        f"a backup that removes {removed}",
                        *KVORUM,
                        "backup",
                        "--once",
                        f"--keep={keep}",
                        *flags,
                    )


if __name__ == "__main__":
    main()
