"""The public names of `kvorum.ops.local`: a cluster of processes on this machine."""

from kvorum.ops.local.cluster import SIZES, LocalCluster
from kvorum.ops.local.member import LocalClusterError, LocalMember

__all__ = ["SIZES", "LocalCluster", "LocalClusterError", "LocalMember"]
