"""Disposable etcd processes for tests. `kvorum.pytest_plugin` offers them as fixtures."""

from kvorum.testing.cluster import EtcdCluster

__all__ = ["EtcdCluster"]
