"""Distributed locks and elections (v3lock, v3election), built on keys, leases and watches.

Each participant puts a key `<name>/<lease ID in hex>`, attached to its lease. The key with the
lowest create revision holds the lock, or leads; the others wait until all older keys are deleted.
Clients that follow the same recipe (clientv3's concurrency package, `etcdctl lock`) share the same
locks.

Source: docs/facts/client.md, "Locks and elections"; observed on 3.5.1.
"""
