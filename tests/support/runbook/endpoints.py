"""The flag that names a cluster."""

from __future__ import annotations

from tests.support.cluster import Cluster


def at(cluster: Cluster) -> str:
    return f"--endpoints={','.join(cluster.endpoints)}"
