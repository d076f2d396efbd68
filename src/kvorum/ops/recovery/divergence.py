"""Detects divergence: databases and WALs that one Raft log cannot have led to.

A database holds only committed entries. So of two members' databases, the one with the lower
applied index is an earlier state of the other.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, takewhile
from pathlib import Path
from typing import Final

from kvorum.datadir.hashkv import compact_revision, has_keys, hash_at, newest_revision
from kvorum.datadir.inputs import open_input
from kvorum.errors import DecodeError
from kvorum.mvcc.revision import main_of
from kvorum.proto import entries
from kvorum.proto.etcdserver_pb2 import Request as V2Request
from kvorum.proto.raftpb import Entry, EntryType
from kvorum.storage.buckets import KEY
from kvorum.wal import WalContents

_WRITES: Final = ("put", "delete_range", "txn", "lease_revoke")
"""The requests that can add a revision."""


def find_divergence(earlier: Path, later: Path, writes_max: int) -> str:
    """Return why at most `writes_max` writes cannot lead from one database to the other, or ""."""
    with open_input(earlier) as first, open_input(later) as second:
        old, new = (newest_revision(one, compact_revision(one)) for one in (first, second))
        if not old <= new <= old + writes_max:
            return f"their revisions are {old} and {new}"
        compacted = max(compact_revision(first), compact_revision(second))
        if compacted > old:
            kept = takewhile(
                lambda row: main_of(row[0]) <= old, chain.from_iterable(second.rows(KEY.name))
            )
            is_same = all(first.get(KEY.name, key) in {None, value} for key, value in kept)
        else:
            is_same = hash_at(first, old, compacted) == hash_at(second, old, compacted) or (
                # With no live key, the hash depends on what a compaction has not removed yet.
                compacted > 0 and not has_keys(first, old) and not has_keys(second, old)
            )
    return "" if is_same else f"their keys differ at revision {old}"


def find_conflict(log: WalContents, chosen: WalContents) -> int:
    """Return the first index at which `chosen` contradicts `log`, or 0.

    Entries with the same index and term are equal (Raft's Log Matching), and only uncommitted ones
    may be missing or replaced.
    """
    by_index = {entry.index: entry for entry in chosen.entries}
    commit = log.hard_state.commit
    for entry in log.entries:
        if (other := by_index.get(entry.index)) is None:
            continue
        if entry.term != other.term:
            if entry.index <= commit:
                return entry.index
        # Each member encodes the configuration changes of the bootstrap itself.
        elif EntryType.NORMAL in {entry.type, other.type} and entry.data != other.data:
            return entry.index
    return chosen.last_index + 1 if commit > chosen.last_index else 0


def count_writes(log: Iterable[Entry], indexes: range) -> int:
    """Return how many entries can have added a revision. Those that `log` lacks count."""
    return len(indexes) - sum(entry.index in indexes and not _may_write(entry) for entry in log)


def _may_write(entry: Entry) -> bool:
    if entry.type != EntryType.NORMAL or not entry.data:
        return False
    try:
        request = entries.decode(entry.data)
    except DecodeError:
        return True
    return not isinstance(request, V2Request) and any(map(request.HasField, _WRITES))
