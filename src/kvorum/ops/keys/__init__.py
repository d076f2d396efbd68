"""Keyspace inspection and rollback: sizes, hot keys, history, diffs and undelete.

All of it reads the MVCC history, so it reaches back only to the last compaction.
"""
