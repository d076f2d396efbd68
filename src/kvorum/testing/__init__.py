"""Disposable etcd processes for tests. `kvorum.pytest_plugin` offers them as fixtures."""

import sys

if sys.platform != "linux":
    raise ImportError(f"{__name__} needs Linux, and cannot run on {sys.platform}", name=__name__)

from kvorum.testing.cluster import EtcdCluster

__all__ = ["EtcdCluster"]
