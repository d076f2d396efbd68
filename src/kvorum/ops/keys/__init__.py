"""Keyspace inspection and rollback: sizes, hot keys, history, diffs and undelete.

It reads the MVCC history back to the last compaction. `history_reader` continues that with an
archive of backups.
"""
