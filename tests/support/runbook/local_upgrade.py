"""An upgrade of a local cluster."""

import os
import signal
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from kvorum.ops.upgrade.process_lookup import find_process
from tests.support.cluster import Cluster, start_cluster
from tests.support.forking import NEW_PROCESS
from tests.support.runbook.endpoints import at
from tests.support.stock import ALONE_FLAGS


@contextmanager
def local_cluster(kinds: Sequence[str]) -> Iterator[Cluster]:
    """Members with command lines of their own. The processes in their places are ended too."""
    flags = ALONE_FLAGS if len(kinds) == 1 else ()
    with start_cluster(kinds, flags=flags, env=NEW_PROCESS) as cluster:
        headers = [cluster.status(index).header for index in range(len(kinds))]
        try:
            yield cluster
        finally:
            for header in headers:
                if process := find_process(header.cluster_id, header.member_id):
                    os.kill(process.pid, signal.SIGKILL)


def upgrade(cluster: Cluster, version: str = "3.5") -> list[str]:
    return [
        "upgrade",
        "run",
        at(cluster),
        f"--to={version}",
        f"--backup={cluster.folder / 'backup'}",
    ]
