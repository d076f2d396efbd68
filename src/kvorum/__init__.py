"""Kvorum: etcd in Python."""

__version__ = "0.2.0"

ETCD_VERSION = "3.6.16"
"""The etcd version that Kvorum emulates by default."""
