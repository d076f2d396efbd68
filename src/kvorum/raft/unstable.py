"""The unstable tail of the Raft log: entries that stable storage does not hold yet.

A Ready first marks entries as in progress; they leave the tail once the storage reports them
stable. In between another leader may replace them, and the later write overwrites the earlier one.

Invariants
    U1  entries[i].index == offset + i
    U2  offset <= offset_in_progress <= offset + len(entries)
    U3  a snapshot, if there is one, ends at offset - 1
"""

from kvorum.proto.raftpb import Entry, Snapshot


class Unstable:
    """The entries from `offset` on, and a snapshot before them that is stored first.

    Attributes:
        offset: the index of the first unstable entry, or of the next one if there is none.
        offset_in_progress: entries below it are being stored.
        entries: only slices of this list are returned.
        snapshot: a leader's snapshot that is not stable yet.
        snapshot_in_progress: it is being stored.
    """

    __slots__ = ("entries", "offset", "offset_in_progress", "snapshot", "snapshot_in_progress")

    def __init__(self, offset: int) -> None:
        self.offset = offset
        self.offset_in_progress = offset
        self.entries: list[Entry] = []
        self.snapshot: Snapshot | None = None
        self.snapshot_in_progress = False

    def term(self, index: int) -> int | None:
        """Return the term of an unstable entry or of the snapshot, or None."""
        position = index - self.offset
        if position >= 0:
            return self.entries[position].term if position < len(self.entries) else None
        if self.snapshot is not None and position == -1:
            return self.snapshot.metadata.term
        return None

    def slice(self, lo: int, hi: int) -> list[Entry]:
        """Return the entries `[lo, hi)`, which must all be unstable."""
        assert self.offset <= lo <= hi <= self.offset + len(self.entries), (lo, hi)
        return self.entries[lo - self.offset : hi - self.offset]

    @property
    def has_next(self) -> bool:
        """Whether some entries are not in progress yet."""
        return self.offset_in_progress < self.offset + len(self.entries)

    def next_entries(self) -> list[Entry]:
        """Return the entries that are not in progress yet."""
        return self.entries[self.offset_in_progress - self.offset :]

    def next_snapshot(self) -> Snapshot | None:
        """Return the snapshot, unless it is in progress."""
        return None if self.snapshot_in_progress else self.snapshot

    def hand_out(self) -> None:
        """Mark everything as in progress."""
        self.offset_in_progress = self.offset + len(self.entries)
        self.snapshot_in_progress = self.snapshot is not None

    def stored_to(self, index: int, term: int) -> bool:
        """Mark the entries up to (`index`, `term`) as stable. Returns False if that is stale.

        If the entry has since been replaced by one of another term, dropping it here would expose
        the old one from storage (the ABA problem; see etcd-io/raft).
        """
        position = index - self.offset
        if position < 0 or position >= len(self.entries) or self.entries[position].term != term:
            return False
        del self.entries[: position + 1]
        self.offset = index + 1
        self.offset_in_progress = max(self.offset_in_progress, self.offset)
        return True

    def snapshot_stored(self, index: int) -> None:
        """Mark the snapshot at `index` as stable."""
        if self.snapshot is not None and self.snapshot.metadata.index == index:
            self.snapshot = None
            self.snapshot_in_progress = False

    def restore(self, snapshot: Snapshot) -> None:
        """Reset the tail to a snapshot."""
        self.offset = self.offset_in_progress = snapshot.metadata.index + 1
        self.entries = []
        self.snapshot = snapshot
        self.snapshot_in_progress = False

    def append(self, entries: list[Entry]) -> None:
        """Append entries, truncating the tail at the first of them."""
        first = entries[0].index
        position = first - self.offset
        if position == len(self.entries):
            self.entries.extend(entries)
        elif position <= 0:
            # This also replaces stable entries before the tail.
            self.entries = list(entries)
            self.offset = self.offset_in_progress = first
        else:
            assert position < len(self.entries), (first, self.offset)
            self.entries[position:] = entries
            # Replaced entries must be stored again.
            self.offset_in_progress = min(self.offset_in_progress, first)
