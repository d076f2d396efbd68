"""A window of history, read once and filtered for each unsynced watcher.

Each sync round of `hub` builds one `HistoryWindow` for all its watchers. A single-key watcher finds
its events by lookup, and a range watcher by bisection over the window's keys. So 512 watchers and
1,000 revisions do not cost 512,000 comparisons, and a group shares its encoded responses.

A window ends before a revision that is too large for one round. `LargeRevision` reads that.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Final, NamedTuple, final

from kvorum.errors import CompactedError
from kvorum.mvcc.watch.index import FRAGMENT, ONE_KEY, PREV_KV, TO_LAST_KEY
from kvorum.mvcc.watch.response import EventResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from kvorum.mvcc.events import Event
    from kvorum.mvcc.watch.index import WatchGroup, WatchIndex
    from kvorum.mvcc.watch.interfaces import History, WatchLimits
    from kvorum.mvcc.watch.stream import Watcher

PREV_KV_WORK: Final = 30
"""The cost of reading a `prev_kv`, in the unit of `WatchLimits.work_per_round_max`."""


class Part(NamedTuple):
    """One response of a group's history, and the last revision in it."""

    last_revision: int
    response: EventResponse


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
class HistoryWindow:
    """The events of the revisions `[first_revision, last_revision]`, which may be empty.

    Args:
        wants_prev: returns whether any group will ask for a key's `prev_kv`; None for no key.
    """

    __slots__ = (
        "_by_key",
        "_events",
        "_frames_with_prev",
        "_history",
        "_keys",
        "_limits",
        "_parts",
        "first_revision",
        "last_revision",
        "work",
    )

    def __init__(
        self,
        history: History,
        first_revision: int,
        limits: WatchLimits,
        wants_prev: Callable[[bytes], bool] | None,
    ) -> None:
        self._history = history
        self._limits = limits
        self.first_revision = first_revision
        self.work = 0  # see `WatchLimits.work_per_round_max`
        self._events: list[Event] = []
        self._frames_with_prev: dict[int, bytes] = {}
        self.last_revision = self._read(wants_prev)
        self._by_key: dict[bytes, list[int]] = {}
        for position, event in enumerate(self._events):
            self._by_key.setdefault(event.key, []).append(position)
        self._keys: list[bytes] | None = None
        self._parts: dict[tuple[WatchGroup, int], list[Part]] = {}

    def _read(self, wants_prev: Callable[[bytes], bool] | None) -> int:
        """Read the events, and the `prev_kv` that groups need. Returns the last revision read."""
        first, newest, limits = self.first_revision, self._history.revision, self._limits
        last = min(newest, first + limits.revisions_per_round_max - 1)
        assert first <= last, (first, last)
        size = 0
        for revision, events in self._history.events_between(first, last):
            if not events:
                return revision - 1
            for position, event in enumerate(events if wants_prev else (), len(self._events)):
                if wants_prev and wants_prev(event.key):
                    frame = self._frames_with_prev[position] = frame_with_prev(self._history, event)
                    size += len(frame) - len(event.kv)
                    if size > limits.window_bytes_max:  # deletes are small, their values not
                        return revision - 1
            self._events += events
            size += sum(len(event.kv) for event in events)
            if size >= limits.window_bytes_max or len(self._events) >= limits.events_per_round_max:
                return revision
        return last

    def parts(self, group: WatchGroup, from_revision: int) -> list[Part]:
        """Return the responses for a watcher of `group` that resumes at `from_revision`."""
        assert self.first_revision <= from_revision <= self.last_revision
        identity = (group, from_revision)
        parts = self._parts.get(identity)
        if parts is None:
            parts = self._parts[identity] = self._cut(group, self._select(group, from_revision))
        return parts

    def _select(self, group: WatchGroup, from_revision: int) -> list[int]:
        """Return the positions of the group's events, in revision order."""
        events, candidates = self._events, self._candidates(group)
        self.work += len(candidates)
        return [
            position
            for position in candidates
            if events[position].mod_revision >= from_revision and group.wants(events[position])
        ]

    def _candidates(self, group: WatchGroup) -> Sequence[int]:
        key, end = group.key, group.end
        if end == ONE_KEY:
            return self._by_key.get(key, ())
        if self._keys is None:
            self._keys = sorted(self._by_key)
        keys = self._keys
        first = bisect_left(keys, key)
        last = len(keys) if end == TO_LAST_KEY else bisect_left(keys, end)
        if first == 0 and last == len(keys):
            return range(len(self._events))
        positions = [position for key in keys[first:last] for position in self._by_key[key]]
        positions.sort()
        return positions

    def _cut(self, group: WatchGroup, positions: list[int]) -> list[Part]:
        """Batch events into responses, split only between revisions."""
        frame_of = self._frame_with_prev if group.flags & PREV_KV else self._frame
        parts: list[Part] = []
        frames: list[bytes] = []
        size = revision = 0
        for position in positions:
            event_revision = self._events[position].mod_revision
            if size >= self._limits.response_bytes_max and event_revision != revision:
                parts.append(Part(revision, new_response(group, frames, self._limits)))
                frames, size = [], 0
            revision = event_revision
            frame = frame_of(position)
            frames.append(frame)
            size += len(frame)
        if frames:
            parts.append(Part(revision, new_response(group, frames, self._limits)))
        return parts

    def _frame(self, position: int) -> bytes:
        return self._events[position].frame()

    def _frame_with_prev(self, position: int) -> bytes:
        return self._frames_with_prev[position]


@final
class LargeRevision:
    """One revision, read and encoded in steps for the watchers that are waiting for it."""

    def __init__(
        self, history: History, watchers: list[Watcher], index: WatchIndex, limits: WatchLimits
    ) -> None:
        self.revision = watchers[0].min_revision
        by_group: dict[WatchGroup, list[Watcher]] = {}
        for watcher in watchers:
            by_group.setdefault(watcher.group, []).append(watcher)
        self.watchers = [watcher for members in by_group.values() for watcher in members]
        self._history = history
        self._limits = limits
        self._compact_revision = history.compact_revision
        self._frames: dict[WatchGroup, list[bytes]] = {group: [] for group in by_group}
        self._reading = self._read(index)
        # Groups share frames but not responses, so only one response exists at a time.
        self._group = watchers[0].group
        self._response = new_response(self._group, (), limits)

    def is_overtaken(self) -> bool:
        """Return whether a compaction has reached the revision since the first step."""
        compact_revision = self._history.compact_revision
        return compact_revision >= self.revision and compact_revision != self._compact_revision

    def step(self, group: WatchGroup) -> list[Part] | None:
        """Take one step. After the last, return the response for `group`, if it has one."""
        if next(self._reading, False):
            return None
        if group is not self._group:
            self._group, self._response = group, new_response(group, (), self._limits)
        frames, response = self._frames[group], self._response
        start = stop = response.events_count
        work_left = self._limits.work_per_round_max
        while stop < len(frames) and work_left > 0:
            work_left -= 1 + (len(frames[stop]) >> 10)
            stop += 1
        if stop > start:
            response.add(frames[start:stop])
        if stop < len(frames):
            return None
        return [Part(self.revision, response)] if frames else []

    def _read(self, index: WatchIndex) -> Iterator[bool]:
        """Collect each group's frames. Yields True after each step."""
        for _, events in self._history.events_between(self.revision, self.revision):
            work = 0
            for event in events:
                if work >= self._limits.work_per_round_max:
                    yield True
                    work = 0
                with_prev = b""
                for group in index.matching(event.key):
                    work += 1
                    frames = self._frames.get(group)
                    if frames is None or not group.wants(event):
                        continue
                    if group.flags & PREV_KV:
                        with_prev = with_prev or frame_with_prev(self._history, event)
                        frames.append(with_prev)
                    else:
                        frames.append(event.frame())
                if with_prev:
                    work += PREV_KV_WORK + 3 * (len(with_prev) >> 10)  # copied three times
            yield True
