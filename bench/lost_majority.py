"""Two of three disks are lost: the time until the cluster takes writes again.

    python -m bench.lost_majority [ROUNDS]

`kvorum recover-quorum` on the disk that is left, beside the way of etcd's documents: its database
is restored into three new members. The time of the person who types is not in it.
"""

from __future__ import annotations

import shutil
import statistics
import subprocess
import sys
import time
from pathlib import Path

from tests.cluster import Cluster, start_cluster
from tests.interop.clients import put_for_sure, put_quickly
from tests.robustness.calls import Calls
from tests.runbook.ops_cli import answer_of
from tests.servers import server_environment

KEYS = 4_000


def by_one_command(cluster: Cluster) -> float:
    """Seconds until the survivor takes a write."""
    survivor = cluster.members[0]
    begun_s = time.monotonic()
    answer_of("recover-quorum", f"--data-dir={survivor.data_dir}")
    survivor.start()
    _wait_write(survivor.target)
    return time.monotonic() - begun_s


def by_hand(cluster: Cluster, database: Path) -> float:
    """Seconds until three members that were restored from one database take a write."""
    begun_s = time.monotonic()
    etcdutl = [sys.executable, "-m", "kvorum.cli.etcdutl", "snapshot", "restore", str(database)]
    for member in cluster.members:
        shutil.rmtree(member.data_dir)
        flags = [
            f"--name={member.name}",
            f"--data-dir={member.data_dir}",
            f"--initial-cluster={cluster.initial_cluster}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            "--skip-hash-check",
        ]
        subprocess.run(
            [*etcdutl, *flags], check=True, capture_output=True, env=server_environment()
        )
    cluster.start()
    _wait_write(cluster.targets[0])
    return time.monotonic() - begun_s


def _wait_write(target: str) -> None:
    with Calls(target) as calls:
        put_for_sure(calls, b"key", b"again")


def main() -> None:
    taken: list[tuple[float, float]] = []
    for _ in range(int(sys.argv[1]) if len(sys.argv) > 1 else 3):
        with start_cluster() as cluster:
            put_quickly(cluster.targets[cluster.wait_leader()], b"key", KEYS)
            cluster.wait_equal_hashes()
            for index in range(3):
                cluster.kill(index)
            survivor, database = cluster.members[0], cluster.folder / "copy.db"
            shutil.copyfile(survivor.data_dir / "member" / "snap" / "db", database)
            command_s = by_one_command(cluster)
            cluster.kill(0)
            taken.append((command_s, by_hand(cluster, database)))
            print(f"one command {taken[-1][0]:.1f} s, by hand {taken[-1][1]:.1f} s", flush=True)
    command, hand = (statistics.median(one) for one in zip(*taken, strict=True))
    print(f"median: one command {command:.1f} s, by hand {hand:.1f} s")


if __name__ == "__main__":
    main()
