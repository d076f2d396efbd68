"""Finds the watchers of a key: watchers in groups, and groups by key or interval.

`hub` calls `matching(key)` for every event; `stream` joins and leaves groups.

Watchers with the same key, end and flags form a group. Their responses differ only in the watch ID,
so filters, prev_kv and concatenation run once per group.
"""

from bisect import bisect_left, bisect_right
from typing import TYPE_CHECKING, Final, final

from kvorum.mvcc.watch.intervals import IntervalMap

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvorum.mvcc.events import Event
    from kvorum.mvcc.watch.stream import Watcher

ONE_KEY: Final = b""
"""The `end` of a single-key watch."""
TO_LAST_KEY: Final = b"\0"
"""The `end` of an unbounded range."""

NO_PUT: Final = 1
NO_DELETE: Final = 2
PREV_KV: Final = 4
FRAGMENT: Final = 8


@final
class WatchGroup:
    """Watchers with the same key range and flags.

    `synced` holds those that get live events. `count` includes the unsynced ones.
    """

    __slots__ = ("count", "end", "flags", "key", "last_revision", "synced")

    def __init__(self, key: bytes, end: bytes, flags: int) -> None:
        self.key = key
        self.end = end
        self.flags = flags
        self.count = 0
        self.synced: dict[Watcher, None] = {}
        self.last_revision = 0  # of the last event sent to the synced watchers

    def contains(self, key: bytes) -> bool:
        if self.end == ONE_KEY:
            return key == self.key
        return self.key <= key and (key < self.end or self.end == TO_LAST_KEY)

    def wants(self, event: Event) -> bool:
        """Return whether the event passes the filters. Its key is not checked."""
        return not self.flags & (NO_DELETE if event.is_delete else NO_PUT)


@final
class WatchIndex:
    """All watch groups of a member. `matching` takes O(log groups + matches)."""

    __slots__ = ("_by_key", "_intervals", "_tail_groups", "_tail_starts", "groups")

    def __init__(self) -> None:
        self.groups: dict[tuple[bytes, bytes, int], WatchGroup] = {}
        self._by_key: dict[bytes, tuple[WatchGroup, ...]] = {}
        self._intervals: IntervalMap[WatchGroup] = IntervalMap()
        # Groups of unbounded ranges, ordered by start.
        self._tail_starts: list[bytes] = []
        self._tail_groups: list[WatchGroup] = []

    def join(self, key: bytes, end: bytes, flags: int) -> WatchGroup:
        """Add a member to the matching group, creating it if necessary."""
        identity = (key, end, flags)
        group = self.groups.get(identity)
        if group is None:
            group = self.groups[identity] = WatchGroup(key, end, flags)
            self._insert(group)
        group.count += 1
        return group

    def leave(self, group: WatchGroup) -> None:
        """Remove a member, and the group with its last one."""
        group.count -= 1
        assert group.count >= len(group.synced), (group.count, len(group.synced))
        if group.count == 0:
            del self.groups[group.key, group.end, group.flags]
            self._remove(group)

    def matching(self, key: bytes) -> Sequence[WatchGroup]:
        """Return the distinct groups whose key or range contains `key`, unordered."""
        exact = self._by_key.get(key, ())
        if not self._intervals and not self._tail_starts:
            return exact
        groups = list(exact)
        self._intervals.stab(key, key, groups)
        if self._tail_starts:
            groups += self._tail_groups[: bisect_right(self._tail_starts, key)]
        return groups

    def _insert(self, group: WatchGroup) -> None:
        key, end = group.key, group.end
        if end == ONE_KEY:
            self._by_key[key] = (*self._by_key.get(key, ()), group)
        elif end == TO_LAST_KEY:
            position = bisect_right(self._tail_starts, key)
            self._tail_starts.insert(position, key)
            self._tail_groups.insert(position, group)
        else:
            self._intervals.add(key, end, group)

    def _remove(self, group: WatchGroup) -> None:
        key, end = group.key, group.end
        if end == ONE_KEY:
            rest = tuple(other for other in self._by_key[key] if other is not group)
            if rest:
                self._by_key[key] = rest
            else:
                del self._by_key[key]
        elif end == TO_LAST_KEY:
            position = self._tail_groups.index(group, bisect_left(self._tail_starts, key))
            del self._tail_starts[position]
            del self._tail_groups[position]
        else:
            self._intervals.remove(key, end, group)
