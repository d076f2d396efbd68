"""The times that backups cover, given a wall clock that may be stepped.

Revisions are in order; their timestamps need not be. A step is detected against the monotonic
clock, and recorded with the segment that follows it. It splits a chain (see `layout`) into windows
of ascending times. A time that the clock has shown twice, with different states, is ambiguous.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import permutations
from typing import Final, NamedTuple

from kvorum.ops.backup.catalog.layout import Backup, Segment
from kvorum.runtime.clock import since_boot_s, unix_ms

STEP_MS_MIN: Final = 1000
"""A smaller correction of the clock shifts timestamps by at most that much."""
LATE_MS: Final = 15_000
"""A revision that may be older than this on arrival has no usable timestamp. Three polls."""
READ_S_MAX: Final = 0.05


class Timestamp(NamedTuple):
    """A reading of the wall clock."""

    unix_ms: int
    boot_ms: int
    """The Unix time of the boot by that clock. Only a step changes it."""


def utc_now() -> datetime:
    return datetime.fromtimestamp(unix_ms() / 1000, UTC)


def read_clock() -> Timestamp:
    while True:
        before_s, now_ms = since_boot_s(), unix_ms()
        if since_boot_s() - before_s < READ_S_MAX:  # a pause in between would look like a step
            return Timestamp(now_ms, now_ms - int(before_s * 1000))


def clock_step_ms(earlier_boot_ms: int, boot_ms: int) -> int:
    """Return how far the clock was stepped between two readings; 0 if it was not."""
    step_ms = boot_ms - earlier_boot_ms
    return step_ms if abs(step_ms) >= STEP_MS_MIN else 0


@dataclass(slots=True)
class Window:
    """A span of a chain without a clock step. Both ends are inclusive."""

    backup: Backup
    revision: int
    """The state at `begin_ms`."""
    begin_ms: int
    end_ms: int
    segments: list[Segment]

    def covers(self, time_ms: int) -> bool:
        return self.begin_ms <= time_ms <= self.end_ms

    def segment_at(self, time_ms: int) -> Segment | None:
        """Return the last segment that had begun by a time."""
        return next((one for one in reversed(self.segments) if one.begin_ms <= time_ms), None)

    def bounds(self, time_ms: int) -> tuple[int, int]:
        """Return the lowest and the highest revision at a time, by the segments' names."""
        segment = self.segment_at(time_ms)
        if segment is None:
            return self.revision, self.revision
        lowest = segment.last if segment.end_ms <= time_ms else segment.first - 1
        return max(lowest, self.revision), segment.last


def windows_of(backup: Backup) -> list[Window]:
    """Return the windows of a chain, in the order of history."""
    windows = [Window(backup, backup.revision, backup.time_ms, backup.time_ms, [])]
    for segment in backup.segments:
        last, step_ms = windows[-1], segment.step_ms
        # Nothing changed from the end of `last` to this segment, and the step is anywhere in
        # between. Each clock gets as much of that span as the other leaves.
        if step_ms > 0 or (step_ms and segment.begin_ms <= last.end_ms):
            begin_ms = last.end_ms + step_ms
            if step_ms > 0:
                last.end_ms = max(last.end_ms, segment.begin_ms - step_ms - 1)
                begin_ms = max(begin_ms, last.end_ms + 1)
            revision = max(segment.first - 1, backup.revision)
            windows.append(Window(backup, revision, begin_ms, begin_ms, []))
        windows[-1].segments.append(segment)
        windows[-1].end_ms = max(windows[-1].end_ms, segment.end_ms)
    return windows


def windows_at(backups: Iterable[Backup], time_ms: int) -> list[Window]:
    return [window for one in backups for window in windows_of(one) if window.covers(time_ms)]


def conflicting_revisions(windows: Iterable[Window], time_ms: int) -> tuple[int, int] | None:
    """Return two different states that `windows` of one lineage give for a time, if they do."""
    for one, other in permutations(windows, 2):
        # A chain may receive a revision a little after another backup's snapshot has it.
        earlier_ms = time_ms if one.backup is other.backup else time_ms - LATE_MS
        if other.covers(earlier_ms) and one.bounds(time_ms)[1] < other.bounds(earlier_ms)[0]:
            return one.bounds(time_ms)[0], other.bounds(time_ms)[0]
    return None
