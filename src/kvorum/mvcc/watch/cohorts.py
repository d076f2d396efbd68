"""Unsynced watchers by their position in history, and the order in which they are served.

Watchers at one position form a cohort, which advances as a whole: reading history costs the same
for one watcher as for 100,000. A cohort absorbs each other one that it reaches.

Cohorts are served in elevator order. A sweep starts at the oldest, follows it to the current
revision, and only then starts again. So history is read once, however many positions there are.
A watcher that arrives behind the sweep waits for the next one, and cannot starve those ahead.

Alone, that would keep a nearly synced watcher waiting for a whole sweep. So a second sweep gets a
fixed share of the rounds. It covers only the cohorts that are at most twice as far behind as the
nearest one: neighbors still share their reads, and the nearest waits for no more history than it
has to read itself.
"""

from bisect import bisect_left, insort
from typing import TYPE_CHECKING, Final, final

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kvorum.mvcc.watch.index import WatchGroup
    from kvorum.mvcc.watch.stream import Watcher

NO_COHORT: Final = 1 << 63
"""Above every revision."""


@final
class Cohort:
    """Watchers that need no history before `revision`.

    A watcher's own `min_revision` changes only when it is sent events, so it may be lower. That of
    an absorbed watcher may be higher.
    """

    __slots__ = ("groups", "revision")

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self.groups: dict[WatchGroup, dict[Watcher, None]] = {}

    def add(self, watcher: Watcher) -> None:
        self.groups.setdefault(watcher.group, {})[watcher] = None
        watcher.cohort = self

    def absorb(self, other: Cohort) -> None:
        """Take over the watchers of a cohort that is not behind this one."""
        for watchers in other.groups.values():
            for watcher in watchers:
                watcher.min_revision = watcher.next_revision()
                self.add(watcher)

    def watchers_of(self, groups: list[WatchGroup]) -> Iterator[Watcher]:
        """Yield the watchers of `groups`, skipping those that leave meanwhile."""
        for group in groups:
            for watcher in tuple(self.groups.get(group, ())):
                if watcher.cohort is self:
                    yield watcher


@final
class CohortQueue:
    """The cohorts that no sweep is working on, by revision."""

    __slots__ = ("_cohorts", "revisions")

    def __init__(self) -> None:
        self._cohorts: dict[int, Cohort] = {}
        self.revisions: list[int] = []  # sorted

    def add(self, watcher: Watcher) -> None:
        """Add a watcher to the cohort at its `min_revision`."""
        revision = watcher.min_revision
        if revision not in self._cohorts:
            self._cohorts[revision] = Cohort(revision)
            insort(self.revisions, revision)
        self._cohorts[revision].add(watcher)

    def discard(self, watcher: Watcher) -> None:
        """Remove a watcher from its cohort, if it has one, and update its `min_revision`."""
        cohort = watcher.cohort
        if cohort is None:
            return
        watcher.min_revision, watcher.cohort = watcher.next_revision(), None
        watchers = cohort.groups[watcher.group]
        del watchers[watcher]
        if not watchers:
            del cohort.groups[watcher.group]
        if not cohort.groups and self._cohorts.get(cohort.revision) is cohort:
            self.take(cohort.revision)

    def put(self, cohort: Cohort) -> None:
        """Queue a cohort, unless it is empty."""
        if cohort.groups:
            self.absorb_until(cohort, cohort.revision)
            self._cohorts[cohort.revision] = cohort
            insort(self.revisions, cohort.revision)

    def absorb_until(self, cohort: Cohort, revision: int) -> None:
        """Give a cohort the watchers that are between it and `revision`."""
        while (ahead := self.first_from(cohort.revision)) <= revision:
            cohort.absorb(self.take(ahead))

    def take(self, revision: int) -> Cohort:
        del self.revisions[bisect_left(self.revisions, revision)]
        return self._cohorts.pop(revision)

    def first_from(self, revision: int) -> int:
        """Return the revision of the first cohort that is not before this one, or `NO_COHORT`."""
        at = bisect_left(self.revisions, revision)
        return self.revisions[at] if at < len(self.revisions) else NO_COHORT


@final
class Sweep:
    """One elevator over the queue. It holds a cohort while a `history` window spans rounds."""

    __slots__ = (
        "_first",
        "_is_near",
        "_next",
        "_queue",
        "cohort",
        "compact_revision",
        "detour",
        "steps",
    )

    def __init__(self, queue: CohortQueue, *, is_near: bool) -> None:
        self._queue = queue
        self._is_near = is_near
        self._first = 0  # the first revision of its latest window
        self._next = 0  # the revision from which it looks for a cohort
        self.cohort: Cohort | None = None
        self.steps: Iterator[bool] = iter(())  # of the cohort's window
        self.compact_revision = 0  # when that window began
        self.detour = 0  # the revision of a cohort that gets one window out of order

    def has_work(self) -> bool:
        return self.cohort is not None or bool(self._queue.revisions)

    def would_skip(self, held: Cohort | None) -> bool:
        """Return whether its next step would pass a cohort that the other sweep holds."""
        if held is None or self.cohort is not None:
            return False
        return self._first <= held.revision < self._queue.first_from(self._next)

    def take(self, newest: int) -> Cohort:
        """Take the next cohort from the queue, which must not be empty."""
        queue = self._queue
        if self.detour:
            cohort = self.cohort = queue.take(self.detour)
            return cohort
        # The near sweep covers the cohorts that are at most twice as far behind as the nearest.
        lowest = 2 * queue.revisions[-1] - (newest + 1) if self._is_near else 0
        revision = queue.first_from(max(lowest, self._next))
        if revision == NO_COHORT:
            revision = queue.first_from(lowest)
        self._first = self._next = revision
        cohort = self.cohort = queue.take(revision)
        return cohort

    def release(self, newest: int) -> None:
        """Return the cohort to the queue, if there is one."""
        cohort, self.cohort, self.steps = self.cohort, None, iter(())
        if cohort is None:
            return
        if self.detour:
            self.detour = 0
        elif cohort.revision > newest:
            self._first = self._next = 0
        # Move on only if the cohort still has watchers. If all have stalled, they will resume from
        # where they were, and would then be just behind the sweep and wait for a whole new one.
        elif cohort.groups:
            self._next = cohort.revision
        self._queue.put(cohort)
