"""The leases that entries in the leader's log are about to revoke or checkpoint.

On slow disks under steady writes, some entry is always unapplied, so the lessor is behind the log.
Renewal and expiry cannot wait for a moment without one, and need not: only an entry that names
their lease matters.
"""

from typing import Final, NamedTuple

from kvorum.errors import DecodeError
from kvorum.proto import entries
from kvorum.proto.raft_internal_pb2 import InternalRaftRequest
from kvorum.proto.raftpb import Entry, EntryType
from kvorum.raft.core import Raft
from kvorum.server.replication.applied_index import AppliedIndex

PAGE_BYTES: Final = 1024 * 1024
_KEY_REQUESTS: Final = (entries.PUT, entries.TXN, entries.DELETE_RANGE)
"""Nearly all entries start with one of these tags, and need not be decoded."""


class _Change(NamedTuple):
    entry_index: int
    is_revoke: bool


class UnappliedLeaseChanges:
    """Looks into the unapplied entries on demand, and at each at most once in a term."""

    def __init__(self, raft: Raft, applied: AppliedIndex) -> None:
        self._raft = raft
        self._applied = applied
        self._scanned_term = self._scanned_index = 0
        self._by_lease: dict[int, list[_Change]] = {}

    def has(self, lease_id: int) -> bool:
        """Return whether a committed entry that revokes or checkpoints the lease is unapplied."""
        committed = self._raft.log.committed
        changes = self._changes(lease_id, committed)
        return any(change.entry_index <= committed for change in changes)

    def has_revoke(self, lease_id: int) -> bool:
        """Return whether an unapplied entry, committed or not, revokes the lease."""
        changes = self._changes(lease_id, self._raft.log.last_index)
        return any(change.is_revoke for change in changes)

    def _changes(self, lease_id: int, last_index: int) -> list[_Change]:
        """Return the lease's unapplied changes, at least those up to `last_index`."""
        log, applied = self._raft.log, self._applied.index
        if self._scanned_term != self._raft.term:  # another leader may have replaced entries
            self._scanned_term, self._scanned_index, self._by_lease = self._raft.term, 0, {}
        start = max(applied, self._scanned_index, log.first_index() - 1)
        if start < last_index:
            self._by_lease = {
                known_id: unapplied
                for known_id, changes in self._by_lease.items()
                if (unapplied := [one for one in changes if one.entry_index > applied])
            }
            for page in log.pages(start + 1, last_index + 1, PAGE_BYTES):
                for entry in page:
                    for named_id, change in _changes_in(entry):
                        self._by_lease.setdefault(named_id, []).append(change)
            self._scanned_index = last_index
        return [one for one in self._by_lease.get(lease_id, ()) if one.entry_index > applied]


def _changes_in(entry: Entry) -> list[tuple[int, _Change]]:
    """Return the revoke or the checkpoints in an entry, each with its lease ID."""
    if entry.type != EntryType.NORMAL or not entry.data or entry.data.startswith(_KEY_REQUESTS):
        return []
    try:
        request = entries.decode(entry.data)
    except DecodeError:
        return []  # apply reports it
    if not isinstance(request, InternalRaftRequest):
        return []
    if request.HasField("lease_revoke"):
        return [(request.lease_revoke.ID, _Change(entry.index, is_revoke=True))]
    change = _Change(entry.index, is_revoke=False)
    return [(checkpoint.ID, change) for checkpoint in request.lease_checkpoint.checkpoints]
