"""The Raft log: stable and unstable entries, with the commit and applied indexes.

Invariants
    L1  applied <= applying <= committed <= last_index
    L2  first_index - 1 <= committed
    L3  last_index and last_term are those of the newest entry, stable or not

`applied` is what the state machine has finished, and `applying` what it was given. That is limited
in bytes, so a slow state machine does not make the member copy its whole backlog.

Source: Raft paper 5.3, 5.4.1 (the up-to-date rule); etcd-io/raft's rejection hints.
"""

from collections.abc import Iterator

from kvorum.proto.raftpb import Entry, Snapshot
from kvorum.raft.errors import (
    CompactedLogError,
    LogDamagedError,
    UnavailableLogError,
)
from kvorum.raft.sizes import encoded_bytes, limit_bytes
from kvorum.raft.storage import Storage
from kvorum.raft.unstable import Unstable


class RaftLog:
    """Entries by index, and the commit and apply positions.

    Args:
        storage: the stable entries.
        apply_bytes_max: the limit on encoded bytes being applied.
        apply_unstable: allow applying committed entries before they are stored locally.
    """

    __slots__ = (
        "_apply_bytes_max",
        "_apply_paused",
        "_apply_unstable",
        "applied",
        "applying",
        "applying_bytes",
        "committed",
        "last_index",
        "last_term",
        "storage",
        "unstable",
    )

    def __init__(self, storage: Storage, apply_bytes_max: int, *, apply_unstable: bool) -> None:
        self.storage = storage
        self._apply_bytes_max = apply_bytes_max
        self._apply_unstable = apply_unstable
        self._apply_paused = False
        self.last_index = storage.last_index()
        self.last_term = storage.term(self.last_index)
        self.unstable = Unstable(self.last_index + 1)
        # Entries below the first were compacted, so they are committed and applied.
        self.committed = self.applying = self.applied = storage.first_index() - 1
        self.applying_bytes = 0

    # -- reading -----------------------------------------------------------------------------

    def first_index(self) -> int:
        """Return the index of the oldest available entry."""
        snapshot = self.unstable.snapshot
        return self.storage.first_index() if snapshot is None else snapshot.metadata.index + 1

    def term(self, index: int) -> int:
        """Return the term of an entry in `[first_index - 1, last_index]`.

        Raises:
            CompactedLogError: `index` is below that range.
            UnavailableLogError: `index` is above it.
        """
        if index == self.last_index:
            return self.last_term
        term = self.unstable.term(index)
        if term is not None:
            return term
        if index > self.last_index:
            raise UnavailableLogError
        if index + 1 < self.first_index():
            raise CompactedLogError
        return self.storage.term(index)

    def has(self, index: int, term: int) -> bool:
        """Return whether the log has an entry with this index and term."""
        try:
            return self.term(index) == term
        except CompactedLogError, UnavailableLogError:
            return False

    def slice(self, lo: int, hi: int, bytes_max: int) -> list[Entry]:
        """Return the entries `[lo, hi)`, limited to `bytes_max` but at least one.

        Raises:
            CompactedLogError: `lo` is below the first index.
        """
        if lo >= hi:
            return []
        unstable = self.unstable
        if lo >= unstable.offset:
            return limit_bytes(unstable.slice(lo, hi), bytes_max)
        if lo < self.first_index():
            raise CompactedLogError
        stored_hi = min(hi, unstable.offset)
        stored = self.storage.entries(lo, stored_hi, bytes_max)
        if hi <= unstable.offset or len(stored) < stored_hi - lo:
            return stored
        return limit_bytes(stored + unstable.slice(unstable.offset, hi), bytes_max)

    def pages(self, lo: int, hi: int, bytes_max: int) -> Iterator[list[Entry]]:
        """Yield the entries `[lo, hi)` in pages of at most `bytes_max`."""
        while lo < hi:
            page = self.slice(lo, hi, bytes_max)
            yield page
            lo += len(page)

    def snapshot(self) -> Snapshot:
        """Return the newest snapshot, stable or not.

        Raises:
            SnapshotTemporarilyUnavailableError: the storage is preparing one.
        """
        return self.unstable.snapshot or self.storage.snapshot()

    # -- comparing ---------------------------------------------------------------------------

    def is_up_to_date(self, index: int, term: int) -> bool:
        """Return whether a log that ends at (`index`, `term`) is at least as up to date."""
        return term > self.last_term or (term == self.last_term and index >= self.last_index)

    def find_agreement(self, index: int, term: int) -> tuple[int, int]:
        """Return the last index up to `index` whose term is at most `term`, and that term.

        A log with `term` at `index` cannot match this one above the result. The term is 0 if it is
        unknown, and an `index` above the log is returned unchanged.

        Cost: O(entries skipped).
        """
        while True:
            try:
                local_term = self.term(index)
            except CompactedLogError, UnavailableLogError:
                return index, 0
            if local_term <= term:
                return index, local_term
            index -= 1

    def find_conflict(self, entries: list[Entry]) -> int | None:
        """Return the position of the first of `entries` that the log lacks, or None."""
        if entries and entries[0].index == self.last_index + 1:
            return 0
        for position, entry in enumerate(entries):
            if not self.has(entry.index, entry.term):
                return position
        return None

    # -- writing -----------------------------------------------------------------------------

    def append(self, entries: list[Entry]) -> None:
        """Append entries, truncating the log at the first of them.

        Raises:
            LogDamagedError: a committed entry would be replaced.
        """
        if entries[0].index <= self.committed:
            raise LogDamagedError(
                f"entry {entries[0].index} of term {entries[0].term} contradicts the log, which is "
                f"committed up to {self.committed}; a member's data was lost, mixed up or changed"
            )
        self.unstable.append(entries)
        last = entries[-1]
        self.last_index, self.last_term = last.index, last.term

    def commit_to(self, index: int) -> None:
        """Advance the commit index to `index`.

        Raises:
            LogDamagedError: the log ends before it.
        """
        if index <= self.committed:
            return
        if index > self.last_index:
            raise LogDamagedError(
                f"index {index} is committed but the log ends at {self.last_index}; "
                "this member's data was lost, truncated or changed"
            )
        self.committed = index

    def restore(self, snapshot: Snapshot) -> None:
        """Reset the log to a leader's snapshot, which is committed."""
        metadata = snapshot.metadata
        assert metadata.index > self.committed, (metadata.index, self.committed)
        self.unstable.restore(snapshot)
        self.last_index, self.last_term = metadata.index, metadata.term
        self.committed = metadata.index

    # -- applying ----------------------------------------------------------------------------

    def _appliable_index(self) -> int:
        if self._apply_unstable:
            return self.committed
        return min(self.committed, self.unstable.offset - 1)

    @property
    def has_next_committed(self) -> bool:
        """Whether committed entries can be delivered now."""
        if self._apply_paused or self.unstable.snapshot is not None:
            # A pending snapshot comes first: the state machine must not get older entries.
            return False
        return self.applying < self._appliable_index()

    def hand_out_committed(self) -> list[Entry]:
        """Return the next committed entries, and mark them as being applied."""
        if not self.has_next_committed:
            return []
        newest = self._appliable_index()
        bytes_left = self._apply_bytes_max - self.applying_bytes
        entries = self.slice(self.applying + 1, newest + 1, bytes_left)
        self.applying = entries[-1].index
        self.applying_bytes += encoded_bytes(entries)
        # If the limit truncated them, wait for the apply instead of delivering tiny batches.
        self._apply_paused = self.applying_bytes >= self._apply_bytes_max or self.applying < newest
        return entries

    def applied_to(self, index: int, size_bytes: int) -> None:
        """Record that `size_bytes` of entries, up to `index`, have been applied."""
        assert self.applied <= index <= self.committed, (self.applied, index, self.committed)
        self.applied = index
        self.applying = max(self.applying, index)
        self.applying_bytes = max(0, self.applying_bytes - size_bytes)
        self._apply_paused = self.applying_bytes >= self._apply_bytes_max
