"""Alias of `kvorum.ops.local.cluster`, kept for compatibility."""

from kvorum.ops.local.cluster import SIZES, LocalCluster
from kvorum.ops.local.member import LocalClusterError, LocalMember

__all__ = ["SIZES", "LocalCluster", "LocalClusterError", "LocalMember"]
