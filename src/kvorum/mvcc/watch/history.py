"""A window of history, read once and filtered for each unsynced watcher.

Each sync round of `hub` builds one `HistoryWindow` for all its watchers. A single-key watcher finds
its events by lookup, and a range watcher by bisection over the window's keys. So 512 watchers and
1,000 revisions do not cost 512,000 comparisons, and a group shares its encoded responses.

A window ends before a revision that is too large for one round. `LargeRevision` reads that.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, NamedTuple, final

from kvorum.errors import CompactedError
from kvorum.mvcc.watch.index import FRAGMENT, ONE_KEY, PREV_KV, TO_LAST_KEY
from kvorum.mvcc.watch.response import EventResponse

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvorum.mvcc.events import Event
    from kvorum.mvcc.watch.index import WatchGroup, WatchIndex
    from kvorum.mvcc.watch.interfaces import History, WatchLimits
    from kvorum.mvcc.watch.stream import Watcher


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


@final
class HistoryWindow:
    """The events of the revisions `[first_revision, last_revision]`, which may be empty."""

    __slots__ = (
        "_by_key",
        "_events",
        "_frames_with_prev",
        "_header",
        "_history",
        "_keys",
        "_limits",
        "_parts",
        "first_revision",
        "last_revision",
    )

    def __init__(
        self,
        history: History,
        first_revision: int,
        header: bytes,
        limits: WatchLimits,
    ) -> None:
        self._history = history
        self._header = header
        self._limits = limits
        self.first_revision = first_revision
        self._events: list[Event] = []
        self.last_revision = self._read()
        self._by_key: dict[bytes, list[int]] = {}
        for position, event in enumerate(self._events):
            self._by_key.setdefault(event.key, []).append(position)
        self._keys: list[bytes] | None = None
        self._frames_with_prev: dict[int, bytes] = {}
        self._parts: dict[tuple[WatchGroup, int], list[Part]] = {}

    def _read(self) -> int:
        """Read the events. Returns the last revision that was read."""
        first, newest, limits = self.first_revision, self._history.revision, self._limits
        last = min(newest, first + limits.revisions_per_round_max - 1)
        assert first <= last, (first, last)
        size = 0
        for revision, events in self._history.events_between(first, last):
            if not events:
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
        events = self._events
        return [
            position
            for position in self._candidates(group)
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
        cut_at = self._limits.fragment_bytes_max if group.flags & FRAGMENT else None
        parts: list[Part] = []
        frames: list[bytes] = []
        size = revision = 0
        for position in positions:
            event_revision = self._events[position].mod_revision
            if size >= self._limits.response_bytes_max and event_revision != revision:
                parts.append(Part(revision, EventResponse(self._header, frames, cut_at)))
                frames, size = [], 0
            revision = event_revision
            frame = frame_of(position)
            frames.append(frame)
            size += len(frame)
        if frames:
            parts.append(Part(revision, EventResponse(self._header, frames, cut_at)))
        return parts

    def _frame(self, position: int) -> bytes:
        return self._events[position].frame()

    def _frame_with_prev(self, position: int) -> bytes:
        frame = self._frames_with_prev.get(position)
        if frame is None:
            frame = frame_with_prev(self._history, self._events[position])
            self._frames_with_prev[position] = frame
        return frame


@final
class LargeRevision:
    """One revision, read and encoded a chunk at a time for the watchers that are waiting for it."""

    def __init__(self, history: History, revision: int, watchers: list[Watcher]) -> None:
        self.revision = revision
        self.watchers = watchers
        self._history = history
        self._compact_revision = history.compact_revision
        self._chunks = iter(history.events_between(revision, revision))
        self._frames: dict[WatchGroup, list[bytes]] = {watcher.group: [] for watcher in watchers}

    def is_overtaken(self) -> bool:
        """Return whether a compaction has reached the revision since the first chunk."""
        compact_revision = self._history.compact_revision
        return compact_revision >= self.revision and compact_revision != self._compact_revision

    def read_chunk(self, index: WatchIndex) -> bool:
        """Read the next chunk. Return False if there is none."""
        chunk = next(self._chunks, None)
        if chunk is None:
            return False
        for event in chunk[1]:
            with_prev = b""
            for group in index.matching(event.key):
                frames = self._frames.get(group)
                if frames is None or not group.wants(event):
                    continue
                if group.flags & PREV_KV:
                    with_prev = with_prev or frame_with_prev(self._history, event)
                    frames.append(with_prev)
                else:
                    frames.append(event.frame())
        return True

    def parts(self, group: WatchGroup, header: bytes, limits: WatchLimits) -> list[Part]:
        """Return the response for a watcher of `group`, if any, once all chunks are read."""
        frames = self._frames[group]
        cut_at = limits.fragment_bytes_max if group.flags & FRAGMENT else None
        return [Part(self.revision, EventResponse(header, frames, cut_at))] if frames else []
