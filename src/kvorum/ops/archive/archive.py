"""The stored history of selected keys.

A chain, which is a full backup with its segments (`backup.catalog.layout`), has the *state* at each
revision from the backup's compaction to its last segment, and every *change* after the first of
these. No file is indexed by key. So each is read at most once, when it is needed, and its selected
rows are kept in a `SealedFile`. All reads go from new to old, because a search usually ends in the
segments, without opening a full backup.

Every method blocks.
"""

import marshal
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from operator import itemgetter
from time import monotonic
from typing import Final, Self

from kvorum.datadir.incremental import KEY_KIND, TIME_KIND, Record, read_changes
from kvorum.errors import CorruptionError
from kvorum.mvcc.keyvalue import key_of, parse
from kvorum.mvcc.revision import is_tombstone, main_of
from kvorum.ops.archive.sources import SnapshotFile, Source, damaged_error
from kvorum.ops.backup.catalog.layout import Backup, Segment, format_time
from kvorum.ops.backup.catalog.recent import CHAINS
from kvorum.ops.keys.history_reader import Gap
from kvorum.ops.keys.pager import Range, is_in_range
from kvorum.ops.keys.reader import FIRST_REVISION, REPORT_INTERVAL_S, KeyAt
from kvorum.ops.keys.sealed import Place, SealedFile, SealedKeys
from kvorum.ops.operation.errors import ProgressCallback, RefusedError
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.storage.buckets import decode_u64
from kvorum.storage.files import Row

CHUNK_BYTES: Final = 1 << 18

Change = tuple[int, bytes, Place | None]
"""A revision, a key, and where its value is kept; None for a deletion. Few values are ever read."""


class Archive:
    """One lineage (the backups of one history of a cluster), or one snapshot file.

    Attributes:
        is_foreign: its revisions are not those of the cluster; it is only a state to copy from.
        other_lineages: advice that names the store's other lineages; empty if there are none.
    """

    def __init__(
        self,
        source: Source,
        backups: Sequence[Backup],
        is_selected: Callable[[bytes], bool],
        report_progress: ProgressCallback,
    ) -> None:
        self._source, self._is_selected, self._report = source, is_selected, report_progress
        self._backups = [backup.summary() for backup in backups]
        self.is_file = isinstance(source, SnapshotFile)
        self.is_foreign, self.other_lineages = True, ""
        self.newest = max(backup.newest for backup in backups)
        self.oldest = min(backup.oldest for backup in backups)
        self._witnesses: Mapping[bytes, KeyValue] = {}
        self._mismatch_advice, self._cluster_oldest, self._cluster_revision = "", 0, 0
        self._file = SealedFile()
        self._places: dict[str, dict[int, tuple[Place, ...]]] = defaultdict(dict)
        """The selected rows: by directory, and by a segment's first revision or 0 for the rest."""
        self._times: dict[int, int] = {}
        """Of the selected deletions in the segments that were read."""
        self._reported_s = monotonic()

    def join(self, witnesses: Iterable[KeyValue], oldest: int, now: int, advice: str) -> None:
        """Declare it the past of a cluster, which has the revisions from `oldest` to `now`.

        The `witnesses` are some of its keys at `now`. A file that contradicts one is refused.
        """
        self.is_foreign, self._witnesses = False, {kv.key: kv for kv in witnesses}
        self._mismatch_advice, self._cluster_oldest, self._cluster_revision = advice, oldest, now

    def check_witnesses(self) -> None:
        """Raise RefusedError if the last intact full backup contradicts the keys of `join`."""
        # Segments are not enough: they rarely have one of these keys.
        oldest = min((kv.mod_revision for kv in self._witnesses.values()), default=self.newest + 1)
        refusals = []
        for backup in (one for one in reversed(self._backups) if one.revision >= oldest):
            try:
                next(self._full_changes(backup, backup.revision), None)  # `_keep` compares them
                return
            except _DamagedError as refusal:
                refusals.append(refusal)
        if refusals:
            raise RefusedError(refusals[0].reason, self._mismatch_advice)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    # Keys.

    def read(self, keys: Range, revision: int) -> SealedKeys:
        """Return the selected keys of a range at a revision. Raises RefusedError."""

        def read_chain(backup: Backup) -> SealedKeys:
            found, seen = SealedKeys(self._file), set()
            for _, key, stored in self._chain_changes(backup, revision):
                if key not in seen and is_in_range(key, keys):
                    seen.add(key)
                    if stored:
                        found.add(parse(self._file.read_at(*stored)))
                    if not keys[1]:  # a single key
                        break
            return found

        return self._from_intact_chain(revision, read_chain)

    def values_at(self, wanted: Iterable[KeyAt]) -> SealedKeys:
        """Return keys, each at its own revision, if it existed. Raises RefusedError."""
        found, pending = SealedKeys(self._file), sorted(wanted, key=itemgetter(1))

        def read_chain(backup: Backup) -> None:
            """Read the pending keys whose revisions this chain has, and take them off `pending`."""
            first = bisect_left(pending, backup.oldest, key=itemgetter(1))
            revisions: dict[bytes, list[int]] = {}
            for key, revision in pending[first:]:
                revisions.setdefault(key, []).append(revision)
            for revision, key, stored in self._chain_changes(backup, pending[-1][1]):
                if key in revisions and revision <= revisions[key][-1]:
                    if stored:
                        found.add(parse(self._file.read_at(*stored)))
                    del revisions[key][bisect_left(revisions[key], revision) :]
                    if not revisions[key]:
                        del revisions[key]
                    if not revisions:
                        break
            del pending[first:]

        while pending:
            self._from_intact_chain(pending[-1][1], read_chain)
        return found

    def changes(self, since: int, until: int) -> Iterator[Change | Gap]:
        """Yield the changes in the revisions `(since, until]`, newest first, and the gaps there."""
        at = until
        while at > max(since, FIRST_REVISION):
            if chain := next((one for one in self._before(at - 1) if one.newest >= at), None):
                low = max(chain.revision, since)
                yield from self._segment_changes(chain, low, at)
            elif full := next((b for b in self._backups if b.oldest < at <= b.revision), None):
                low = max(full.oldest, since)
                yield from (one for one in self._full_changes(full, at) if one[0] > low)
            else:
                low = self.nearest_before(at)
                yield Gap(low, at)
            at = low

    # Revisions and times.

    def covers(self, revision: int) -> bool:
        """Return whether it has the state at a revision."""
        return any(self._covering(revision))

    def nearest_before(self, revision: int) -> int:
        """Return the end of the last chain before a revision that no chain reaches; 0 if none."""
        return max((backup.newest for backup in self._before(revision - 1)), default=0)

    def revision_at(self, time_ms: int, flag: str) -> int:
        """Return the revision at a time, or refuse in the name of the flag that gave it."""
        last = max(self._backups, key=lambda backup: (backup.newest, backup.newest_ms))
        if not self.is_file and last.newest == self._cluster_revision and time_ms >= last.newest_ms:
            return last.newest  # nothing was written since
        try:
            return self._source.revision_at(time_ms, flag)
        except CorruptionError as error:
            raise damaged_error(error, f"pass an earlier {flag}") from None

    def revision_before(self, time_ms: int) -> int:
        """Return a revision that was stored by a time, at most one segment too early; else 0."""
        begun = [backup.revision for backup in self._backups if backup.time_ms <= time_ms]
        if self.is_file or not begun:
            return 0
        chains = (self._source.chain(backup) for backup in self._before(begun[-1]))
        ends = (one.last for chain in chains for one in chain.segments if one.end_ms <= time_ms)
        return max(begun[-1], max(ends, default=0))

    @property
    def first_backup(self) -> Backup:
        return self._backups[0]

    def time_of(self, revision: int) -> int:
        """Return when the service received a revision, in Unix ms; 0 if no segment has it."""
        if revision in self._times:
            return self._times[revision]
        for backup in self._before(revision - 1):
            if backup.newest >= revision:
                segments = self._source.chain(backup).segments
                segment = next(one for one in segments if one.last >= revision)
                try:
                    (unpacked,) = self._source.segments(backup, [segment])
                except CorruptionError as error:
                    raise self._damaged_segment(error, backup, segment) from None
                return dict(_times_in(read_changes(unpacked))).get(revision, 0)
        return 0

    def _before(self, revision: int) -> Iterator[Backup]:
        """Yield the backups up to a revision whose chains may reach it, the latest first."""
        chains = 0
        for at, backup in reversed([*enumerate(self._backups)]):
            if backup.revision <= revision:
                if not backup.is_listed:
                    self._backups[at] = self._source.chain(backup).summary()
                yield self._backups[at]
                chains += bool(self._backups[at].segments)
                if chains == CHAINS:
                    return

    def _covering(self, revision: int) -> Iterator[Backup]:
        """Yield the backups whose chains have the state at a revision."""
        yield from (one for one in self._before(revision) if one.newest >= revision)
        yield from (one for one in self._backups if one.oldest <= revision < one.revision)

    def _nearest(self, revision: int, damaged: str = "") -> str:
        """Return the advice for a revision that cannot be read."""
        before = (one.newest for one in self._before(revision) if one.directory != damaged)
        after = [one.oldest for one in self._backups if one.directory != damaged]
        points = (
            max((point for point in before if point < revision), default=0),
            min((point for point in (*after, self._cluster_oldest) if point > revision), default=0),
        )
        nearest = " or ".join(f"revision {point}" for point in points if point)
        advice = f"choose the nearest point, {nearest}" if nearest else "pass another --store"
        return advice + self.other_lineages

    # Files.

    def _from_intact_chain[T](self, revision: int, read: Callable[[Backup], T]) -> T:
        """Return `read` of the first chain that has a revision and is not damaged."""
        refusals = []
        for backup in self._covering(revision):
            try:
                return read(backup)
            except _DamagedError as refusal:
                refusals.append(refusal)
                self._report(f"warning: {refusal.reason}")
        if refusals:
            raise refusals[0]
        raise RefusedError(f"no backup has revision {revision}", self._nearest(revision))

    def _chain_changes(self, backup: Backup, until: int) -> Iterator[Change]:
        """Yield all of a chain up to a revision, so that each key's first change is its state."""
        yield from self._segment_changes(backup, backup.revision, until)
        yield from self._full_changes(backup, until)

    def _segment_changes(self, backup: Backup, since: int, until: int) -> Iterator[Change]:
        if since >= until:
            return
        places = self._places[backup.directory]
        chain = reversed(self._source.chain(backup).segments)
        segments = [one for one in chain if one.first <= until and one.last > since]
        unread = [one for one in segments if one.first not in places]
        with closing(self._source.segments(backup, unread)) as fetched:
            for segment in segments:
                if segment.first not in places:
                    try:
                        records = list(read_changes(next(fetched)))
                    except CorruptionError as error:
                        raise self._damaged_segment(error, backup, segment) from None
                    rows = [(row, stored) for kind, row, stored in records if kind == KEY_KIND]
                    places[segment.first] = self._keep([rows], whole_at=0)
                    deleted = {
                        at for at, _, place in self._kept(places[segment.first]) if not place
                    }
                    if deleted:
                        self._times |= {at: ms for at, ms in _times_in(records) if at in deleted}
                    self._report_slowly(f"  read back to {format_time(segment.begin_ms)}")
                kept = self._kept(places[segment.first])
                yield from (change for change in kept if since < change[0] <= until)
                until = min(until, segment.first - 1)  # segments may overlap

    def _full_changes(self, backup: Backup, until: int) -> Iterator[Change]:
        places = self._places[backup.directory]
        if 0 not in places:  # 0 stands for the full backup, which is unread so far
            self._report(f"reading {backup.directory}, a backup of revision {backup.revision}")
            try:
                places[0] = self._keep(self._source.rows(backup), backup.revision)
            except CorruptionError as error:
                advice = self._nearest(until, backup.directory)
                raise _DamagedError(f"{error.path}: {error.reason}", advice) from None
        yield from (change for change in self._kept(places[0]) if change[0] <= until)

    def _keep(self, chunks: Iterable[list[Row]], whole_at: int) -> tuple[Place, ...]:
        """Store the selected rows of a file, and return the places of their lists of `Change`.

        Raises RefusedError if it contradicts a witness. A full backup must have all that are not
        newer than its revision, `whole_at`. For a segment, that is 0.
        """
        is_selected, witnesses = self._is_selected, self._witnesses
        unseen = {key for key, kv in witnesses.items() if kv.mod_revision <= whole_at}
        places, count, values = [], 0, bytearray()
        changes: list[Change] = []
        for rows in chunks:
            for row, stored in rows:
                key = key_of(stored)
                if key in witnesses:
                    self._compare(witnesses[key], main_of(row), stored, unseen)
                if key and is_selected(key):  # the row of a restore's bump has no key
                    place = self._file.size_bytes + len(values), len(stored)
                    changes.append((main_of(row), key, None if is_tombstone(row) else place))
                    values += stored
            if len(values) >= CHUNK_BYTES:
                places.append(self._append(values, changes))
                changes, values = [], bytearray()
            count += len(rows)
            if whole_at and monotonic() - self._reported_s >= REPORT_INTERVAL_S:
                self._report_slowly(f"  read {count} rows")
        if unseen:
            raise self._mismatch(witnesses[min(unseen)].mod_revision)
        if changes:
            places.append(self._append(values, changes))
        return tuple(places)

    def _append(self, values: bytearray, changes: list[Change]) -> Place:
        self._file.append(values)
        return self._file.append(marshal.dumps(changes))

    def _kept(self, places: Sequence[Place]) -> Iterator[Change]:
        """Yield the changes that `_keep` has stored at `places`, newest first."""
        for place in reversed(places):
            yield from reversed(marshal.loads(self._file.read_at(*place)))

    def _compare(self, witness: KeyValue, revision: int, stored: bytes, unseen: set[bytes]) -> None:
        """Compare a row with the cluster's key. Of several rows in a revision, the last counts."""
        if witness.mod_revision < revision <= self._cluster_revision:
            raise self._mismatch(revision)
        if revision == witness.mod_revision:
            (unseen.discard if parse(stored) == witness else unseen.add)(witness.key)

    def _mismatch(self, revision: int) -> RefusedError:
        reason = f"the backup is not of this cluster: revision {revision} differs"
        return RefusedError(reason, self._mismatch_advice)

    def _damaged_segment(
        self, error: CorruptionError, backup: Backup, segment: Segment
    ) -> RefusedError:
        intact = max(segment.first - 1, backup.revision)
        advice = f"choose the nearest point before it, revision {intact}"
        return _DamagedError(f"{error.path}: {error.reason}", advice)

    def _report_slowly(self, text: str) -> None:
        if monotonic() - self._reported_s >= REPORT_INTERVAL_S:
            self._report(text)
            self._reported_s = monotonic()


def _times_in(records: Iterable[Record]) -> Iterator[tuple[int, int]]:
    """Yield a segment's revisions with their times."""
    time_ms = 0
    for kind, row, _ in records:
        if kind == TIME_KIND:
            time_ms = decode_u64(row)
        elif kind == KEY_KIND:
            yield main_of(row), time_ms


class _DamagedError(RefusedError):
    """A file is damaged. Another chain may have the same state."""
