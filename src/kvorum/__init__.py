"""Kvorum: etcd in Python."""

__version__ = "0.2.0"

ETCD_VERSION = "3.6.16"
"""Which etcd it presents itself as, when `--emulated-version` is not given."""
