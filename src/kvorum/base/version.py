"""Kvorum's own version, and etcd's."""

__version__ = "0.11.0"

ETCD_VERSION = "3.6.18"
"""The etcd version that Kvorum emulates by default."""
