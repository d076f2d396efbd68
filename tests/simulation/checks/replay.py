"""Replays a member's recent history to a watch hub of its own, in a random order of steps.

A seed has few moments in which a write, a compaction or a leader's snapshot meets a watcher that is
half way through the history, stalled, or waiting for a future revision. Here each replay has some.
The hub reads the member's real rows, but sees only those up to the replay's revision.
"""

from collections.abc import Iterator
from random import Random

from kvorum.errors import CompactedError
from kvorum.mvcc.history import event_of, read_history
from kvorum.mvcc.revision import first_row
from kvorum.mvcc.watch.hub import WatchHub
from kvorum.mvcc.watch.interfaces import WatchLimits
from kvorum.server.apply.state import State

REVISIONS_MAX = 12


def _draw_limits(rng: Random) -> WatchLimits:
    sizes = ("fragment_bytes_max", "response_bytes_max", "window_bytes_max", "read_bytes_max")
    limits = {name: int(2 ** rng.uniform(6, 12)) for name in sizes}
    limits |= {
        "rows_per_round_max": int(2 ** rng.uniform(0, 4.5)),
        "revisions_per_lookup_row": 1,
        "work_per_round_max": rng.randint(1, 99),
    }
    return WatchLimits(**{name: one for name, one in limits.items() if rng.random() < 0.5})


class Replay:
    """A `History` that starts at a past revision of a member's store.

    Attributes:
        oldest, newest: the revisions that it covers.
    """

    def __init__(self, state: State, rng: Random) -> None:
        store, self._rng = state.store, rng
        self.backend, self.kv_at = store.backend, store.kv_at
        self._store, self.newest = store, store.revision
        self.oldest = max(1, store.compact_revision, self.newest - REVISIONS_MAX)
        self.revision = rng.randint(self.oldest, self.newest)
        self.compact_revision = store.compact_revision
        self._chunk_rows = rng.choice((1, 2, 100))
        self.hub = WatchHub(self, header=state.headers.at, limits=_draw_limits(rng))

    def rows_between(self, start: int, end: int) -> Iterator[list[tuple[bytes, bytes]]]:
        if start < self.compact_revision:
            raise CompactedError
        return read_history(self, start, min(end, self.revision), self._chunk_rows)

    def rows_of_range(self, key: bytes, end: bytes, start: int, *limits: int) -> tuple:
        chunks, visited = self._store.rows_of_range(key, end, start, *limits)
        if chunks is None or start <= self.compact_revision:
            return None, visited
        bound = first_row(self.revision + 1)
        return ([row for row in rows if row[0] < bound] for rows in chunks), visited

    def write(self) -> None:
        if self.revision < self.newest:
            self.revision += 1
            chunks = self.rows_between(self.revision, self.revision)
            self.hub.notify(self.revision, [event_of(*row) for rows in chunks for row in rows])

    def compact(self) -> None:
        """Only the compact revision moves. The rows stay, as before a compaction's first step."""
        oldest = max(self.oldest, self.compact_revision)
        self.compact_revision = self._rng.randint(oldest, self.revision)

    def install_snapshot(self) -> None:
        self.revision = min(self.revision + self._rng.choice((0, 1, 2, 5)), self.newest)
        if self._rng.random() < 0.4:
            self.compact()
        self.hub.resync(self)

    def step(self) -> None:
        steps = self.hub.sync_round, self.write, self.install_snapshot, self.compact
        self._rng.choices(steps, (12, 4, 1, 1))[0]()
