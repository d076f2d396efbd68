"""The unsynced watchers whose rows are to be looked up in the key index.

The index has the revisions of each key. So a watcher of few keys with few changes needs no sweep
over everybody's history (`cohorts`), and gets its events together. Every watcher that is far behind
is tried here first, and joins a cohort if its range turns out to be too large or too busy.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, final

if TYPE_CHECKING:
    from kvorum.mvcc.watch.interfaces import WatchLimits
    from kvorum.mvcc.watch.lanes import Connection
    from kvorum.mvcc.watch.stream import Watcher


def lookup_budget(start: int, newest: int, limits: WatchLimits, sharing: int = 1) -> int:
    """Return how many keys and rows a lookup may visit; 0 if it is not worth trying.

    The `sharing` watchers would share one sweep, but each has its own lookup. So they divide this.
    """
    share = (newest + 1 - start) // (limits.revisions_per_lookup_row * sharing)
    return 0 if share < 2 else min(share, limits.rows_per_round_max)


@final
class LookupQueue:
    """Watchers in order of arrival, with their connections taking turns."""

    __slots__ = ("count", "waiting")

    def __init__(self) -> None:
        self.waiting: OrderedDict[Connection, OrderedDict[Watcher, None]] = OrderedDict()
        self.count = 0

    def add(self, watcher: Watcher) -> None:
        connection = watcher.stream.connection
        if connection not in self.waiting:
            self.waiting[connection] = OrderedDict()
        self.waiting[connection][watcher] = None
        self.count += 1

    def give_up(self, watcher: Watcher) -> None:
        """Leave a watcher to a sweep, after the lookups of those that have arrived with it.

        Otherwise they would join their cohorts one by one, behind a sweep that has started.
        """
        watcher.is_dense = True
        self.add(watcher)

    def discard(self, watcher: Watcher) -> None:
        watchers = self.waiting.get(watcher.stream.connection)
        if watchers is not None and watcher in watchers:
            del watchers[watcher]
            self.count -= 1
            if not watchers:
                del self.waiting[watcher.stream.connection]

    def take(self) -> Watcher:
        connection = next(iter(self.waiting))
        self.waiting.move_to_end(connection)
        watcher = next(iter(self.waiting[connection]))
        self.discard(watcher)
        return watcher
