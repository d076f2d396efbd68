"""The MVCC key-value store, etcd's requests on it, and its watchers.

Start at `store.Store`. `checks`, `requests` and `txn` implement the KV API; `compaction` and
`hashing` are long jobs that run in steps; `watch` delivers events.
"""
