"""A window of history, read once for a cohort: the unsynced watchers at one position.

Most rows concern none of them. Of such a row only the key is read, and looked up once in the index
of all watchers. The others are encoded once, as *frames*. A *group*, the watchers with the same
range and options, shares its responses. Only `prev_kv` takes decoding a row.

A window ends with the revision in which a round's limits are reached. Revisions are never split, so
reading that last one, and building its responses, may take many rounds.
"""

from array import array
from bisect import bisect_left, bisect_right
from typing import TYPE_CHECKING, Final, final

from kvorum.errors import CompactedError
from kvorum.mvcc.history import event_of, frame_of
from kvorum.mvcc.keyvalue import key_of
from kvorum.mvcc.revision import first_row, is_tombstone, main_of
from kvorum.mvcc.watch.index import FRAGMENT, NO_DELETE, NO_PUT, PREV_KV
from kvorum.mvcc.watch.response import EventResponse
from kvorum.mvcc.work import INLINE_STEPS_MAX
from kvorum.runtime.clock import monotonic_s, read_deadline_s

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kvorum.mvcc.events import Event
    from kvorum.mvcc.watch.cohorts import Cohort, CohortQueue
    from kvorum.mvcc.watch.index import WatchGroup, WatchIndex
    from kvorum.mvcc.watch.interfaces import History, WatchLimits
    from kvorum.mvcc.watch.stream import Watcher

PREV_KV_WORK: Final = 10
"""The cost of reading a `prev_kv`, in the unit of `WatchLimits.work_per_round_max`."""
CROWDED_RATIO: Final = 4
"""Trying a cohort's groups one by one pays off if a key matches this many times as many."""


def frame_with_prev(history: History, event: Event) -> bytes:
    """Encode an event with its `prev_kv`.

    A put that created the key has none, even if the same transaction deleted an older one: stock
    decides by create_revision == mod_revision [checked on 3.5.1].
    """
    if event.create_revision == event.mod_revision:
        return event.frame()
    try:
        prev_kv = history.kv_at(event.key, event.mod_revision - 1)
    except CompactedError:
        prev_kv = None
    return event.frame_with_prev(prev_kv)


def new_response(group: WatchGroup, frames: Sequence[bytes], limits: WatchLimits) -> EventResponse:
    return EventResponse(frames, limits.fragment_bytes_max if group.flags & FRAGMENT else None)


@final
class GroupEvents:
    """The encoded events of one group, in order."""

    __slots__ = ("frames", "offsets", "revisions")

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.revisions: list[int] = []
        self.offsets = array("q", [0])  # the bytes before each frame, and after the last

    def add(self, revision: int, frame: bytes) -> None:
        self.frames.append(frame)
        self.revisions.append(revision)
        self.offsets.append(self.offsets[-1] + len(frame))

    def end_of_bytes(self, start: int, size_max: int) -> int:
        """Return the end of the frames from `start` that fit into `size_max`; at least one does."""
        return max(start + 1, bisect_right(self.offsets, self.offsets[start] + size_max) - 1)

    def end_of_response(self, start: int, size_max: int) -> int:
        """Return the end of the revisions from `start` that fit; at least one does."""
        revisions, end = self.revisions, self.end_of_bytes(start, size_max)
        if end < len(revisions):
            end = bisect_left(revisions, revisions[end])
        return max(end, bisect_right(revisions, revisions[start]))


@final
class Part:
    """One response of a group's history: its frames up to `end`, once it is complete.

    No later response has an event up to `last_revision`.
    """

    __slots__ = ("end", "is_complete", "last_revision", "response")

    def __init__(self, end: int, last_revision: int, response: EventResponse) -> None:
        self.end = end
        self.last_revision = last_revision
        self.response = response
        self.is_complete = False


@final
class HistoryWindow:
    """A cohort's events in the revisions from its own to `last_revision`, which may be none."""

    __slots__ = (
        "_cohort",
        "_end_s",
        "_history",
        "_is_index_crowded",
        "_limits",
        "_parts",
        "_parts_group",
        "_size",
        "events",
        "is_large",
        "last_revision",
        "share",
        "work",
    )

    def __init__(self, history: History, cohort: Cohort, limits: WatchLimits) -> None:
        self._history = history
        self._cohort = cohort
        self._limits = limits
        self.events: dict[WatchGroup, GroupEvents] = {}
        self.last_revision = history.revision
        self.is_large = False  # it has taken more than one round
        self.share = 0.0  # how much it has read of what a round may
        self.work = 0  # in this round; see `WatchLimits.work_per_round_max`
        self._end_s = read_deadline_s(INLINE_STEPS_MAX)
        self._is_index_crowded = False  # most matches are other cohorts'; see `CROWDED_RATIO`
        self._size = 0  # the bytes of this round's events
        self._parts: dict[int, Part] = {}  # by first frame; of one group, to bound the memory
        self._parts_group: WatchGroup | None = None

    def is_round_over(self) -> bool:
        return self.work >= self._limits.work_per_round_max or monotonic_s() >= self._end_s

    def begin_round(self) -> None:
        """Reset the limits, and drop the responses that one round can build again."""
        self.is_large, self.work, self._size = True, 0, 0
        self._end_s = read_deadline_s(INLINE_STEPS_MAX)
        self._parts = {
            start: part
            for start, part in self._parts.items()
            if not part.is_complete or part.response.size_bytes > self._limits.response_bytes_max
        }

    def read(
        self, chunks: Iterable[list[tuple[bytes, bytes]]], index: WatchIndex, queue: CohortQueue
    ) -> Iterator[bool]:
        """Collect the rows' events, absorbing the cohorts on the way. Yields between rounds.

        Once a round is full, it reads only to the end of that revision, and lowers `last_revision`.
        """
        cohort, limits = self._cohort, self._limits
        rows_left, bytes_left = limits.rows_per_round_max, limits.read_bytes_max
        final_revision, is_round_full = 0, False
        next_cohort_row = first_row(queue.first_from(cohort.revision))
        self.share = 1.0
        for chunk in chunks:
            if monotonic_s() >= self._end_s:  # a slow disk
                rows_left = 0
            for row, stored in chunk:
                if final_revision and main_of(row) != final_revision:
                    self.last_revision = main_of(row) - 1
                    return
                if row >= next_cohort_row:
                    queue.absorb_until(cohort, main_of(row))
                    next_cohort_row = first_row(queue.first_from(cohort.revision))
                    self._is_index_crowded = False
                if is_round_full:
                    yield True
                    self.begin_round()
                    rows_left, bytes_left = limits.rows_per_round_max, limits.read_bytes_max
                    is_round_full = False
                rows_left -= 1
                bytes_left -= len(stored)
                if self._is_index_crowded:
                    groups = self._own_groups(key_of(stored))
                else:
                    groups = index.matching(key_of(stored))
                if (
                    ((groups or self._is_index_crowded) and self._collect(groups, row, stored))
                    or rows_left <= 0
                    or bytes_left <= 0
                ):
                    final_revision, is_round_full = main_of(row), True
        self.share = 1 - min(
            rows_left / limits.rows_per_round_max, bytes_left / limits.read_bytes_max
        )

    def _own_groups(self, key: bytes) -> Sequence[WatchGroup]:
        """Match a key without the index, whose cost depends on the watches of other clients."""
        self.work += len(self._cohort.groups)
        return [group for group in self._cohort.groups if group.contains(key)]

    def _collect(self, groups: Sequence[WatchGroup], row: bytes, stored: bytes) -> bool:
        """Add a row to the groups that want it. Returns whether the round has had enough."""
        if len(groups) > CROWDED_RATIO * len(self._cohort.groups):
            self._is_index_crowded = True
        else:
            self.work += len(groups)
        unwanted, main = NO_DELETE if is_tombstone(row) else NO_PUT, main_of(row)
        plain = with_prev = b""
        for group in groups:
            if group.flags & unwanted or group not in self._cohort.groups:
                continue
            if group.flags & PREV_KV:
                if not with_prev:
                    with_prev = frame_with_prev(self._history, event_of(row, stored))
                    self.work += PREV_KV_WORK
                frame = with_prev
            else:
                frame = plain = plain or frame_of(row, main, stored)
            events = self.events.get(group)
            if events is None:
                events = self.events[group] = GroupEvents()
            events.add(main, frame)
        self._size += len(with_prev or plain)
        return self._size >= self._limits.window_bytes_max or self.is_round_over()

    def has_events(self, watcher: Watcher) -> bool:
        """Return whether there are events that the watcher has not been sent."""
        events = self.events.get(watcher.group)
        return events is not None and events.revisions[-1] >= watcher.min_revision

    def next_part(self, watcher: Watcher) -> Part:
        """Return the next response of a watcher that `has_events`.

        A large one is not complete yet: each call copies a round's worth of frames into it.
        """
        group, limits = watcher.group, self._limits
        events = self.events[group]
        if group is not self._parts_group:
            self._parts_group, self._parts = group, {}
        first = bisect_left(events.revisions, watcher.min_revision)
        part = self._parts.get(first)
        if part is None:
            end = events.end_of_response(first, limits.response_bytes_max)
            last = self.last_revision if end == len(events.frames) else events.revisions[end - 1]
            part = self._parts[first] = Part(end, last, new_response(group, (), limits))
        if not part.is_complete:
            # An event is one unit of work, and so is a KiB.
            start, work_max = first + part.response.events_count, limits.work_per_round_max
            end = min(part.end, start + work_max, events.end_of_bytes(start, work_max << 10))
            part.response.add(events.frames[start:end])
            part.is_complete = end == part.end
            self.work += end - start + (events.offsets[end] - events.offsets[start] >> 10)
        return part
