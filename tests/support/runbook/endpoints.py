"""The flag that names a cluster."""

from tests.support.cluster import Cluster


def at(cluster: Cluster) -> str:
    return f"--endpoints={','.join(cluster.endpoints)}"
