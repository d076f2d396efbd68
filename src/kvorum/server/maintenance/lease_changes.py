"""The leases that committed entries are about to revoke or checkpoint.

A leader applies an entry only after its own fsync, and a quorum of followers may be faster. On a
slow disk under steady writes, some committed entry is therefore always unapplied. A renewal cannot
wait for a moment without one, and need not: only an entry that names its lease can change the
response.
"""

from __future__ import annotations

from typing import Final

from kvorum.errors import DecodeError
from kvorum.proto import entries
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import Entry, EntryType
from kvorum.raft.log import RaftLog
from kvorum.server.replication.applied_index import AppliedIndex

PAGE_BYTES: Final = 1024 * 1024
_KEY_REQUESTS: Final = (entries.PUT, entries.TXN, entries.DELETE_RANGE)
"""Nearly all entries start with one of these tags, and need not be decoded."""


class UnappliedLeaseChanges:
    """Looks into the committed, unapplied entries on demand, and at each at most once."""

    def __init__(self, log: RaftLog, applied: AppliedIndex) -> None:
        self._log = log
        self._applied = applied
        self._scanned_index = 0
        self._last_index: dict[int, int] = {}
        """By lease ID, the last scanned entry that names it."""

    def has(self, lease_id: int) -> bool:
        """Return whether a committed entry that revokes or checkpoints the lease is unapplied."""
        applied, committed = self._applied.index, self._log.committed
        start = max(applied, self._scanned_index)
        if start < committed:
            last = {known: index for known, index in self._last_index.items() if index > applied}
            for page in self._log.pages(start + 1, committed + 1, PAGE_BYTES):
                for entry in page:
                    last.update(dict.fromkeys(_lease_ids(entry), entry.index))
            self._last_index, self._scanned_index = last, committed
        return self._last_index.get(lease_id, 0) > applied


def _lease_ids(entry: Entry) -> list[int]:
    if entry.type != EntryType.NORMAL or not entry.data or entry.data.startswith(_KEY_REQUESTS):
        return []
    try:
        request = entries.decode(entry.data)
    except DecodeError:
        return []  # apply reports it
    if not isinstance(request, InternalRaftRequest):
        return []
    if request.HasField("lease_revoke"):
        return [request.lease_revoke.ID]
    return [checkpoint.ID for checkpoint in request.lease_checkpoint.checkpoints]
