"""Divides the time of catch-up among connections.

Watchers share their reads only by advancing together (`cohorts`), at the pace of all their
responses. So connections share a *lane*, a queue with its sweeps, only while they cost about the
same. Each starts in the first. One whose responses to a window exceed the lane's limit moves to the
next, until it has caught up. So reads grow with the number of lanes, not of connections.

A lane gets time in proportion to its connections. If they are n, one in n of its sweep's rounds
goes to each of them in turn, wherever it is in the history. So a few connections do not wait for
each other's sweeps, and many, which gain the most from sharing, lose almost nothing.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, Final, final

from kvorum.mvcc.watch.cohorts import CohortQueue, Sweep

if TYPE_CHECKING:
    from kvorum.mvcc.watch.stream import Watcher

LANE_ROUNDS: Final[tuple[float, ...]] = (0.25, 2.0, 16.0, float("inf"))
"""What one connection's responses to a window may take in each lane. The first is about a read."""
ROUND_S_MIN: Final = 0.0001
ROUND_S_MAX: Final = 0.1
"""What a round is charged. A clock may be coarse, and runs on while the process is suspended."""
ROUNDS_PER_NEAR_ROUND: Final = 4
"""One round in this many is for nearly synced watchers, which adds at most half to a pass."""


@final
class Connection:
    """The watch streams of one client connection. Its unsynced watchers are all in one lane."""

    __slots__ = ("key", "lane", "streams", "unsynced")

    def __init__(self, key: object, lane: Lane) -> None:
        self.key = key
        self.lane = lane
        self.streams = 0
        self.unsynced: OrderedDict[Watcher, None] = OrderedDict()  # longest waiting first

    def enqueue(self, watcher: Watcher) -> None:
        """Add a watcher to the cohort at its `min_revision`."""
        self.lane.queue.add(watcher)
        self.lane.connections[self] = None
        self.unsynced[watcher] = None

    def dequeue(self, watcher: Watcher) -> None:
        """Remove a watcher from its cohort, if it has one."""
        if watcher.cohort is not None:
            self.lane.queue.discard(watcher)
            del self.unsynced[watcher]
            if not self.unsynced:
                del self.lane.connections[self]

    def move_to(self, lane: Lane) -> None:
        for watcher in self.unsynced:
            self.lane.queue.discard(watcher)
            lane.queue.add(watcher)
        if self.unsynced:
            del self.lane.connections[self]
            lane.connections[self] = None
        self.lane = lane


@final
class Lane:
    """The cohorts of the connections that share their reads."""

    __slots__ = (
        "_rounds",
        "_swept_rounds",
        "connections",
        "debt_s",
        "near",
        "queue",
        "rounds_max",
        "sweep",
    )

    def __init__(self, rounds_max: float) -> None:
        self.rounds_max = rounds_max
        self.queue = CohortQueue()
        self.sweep = Sweep(self.queue, is_near=False)
        self.near = Sweep(self.queue, is_near=True)
        self.connections: OrderedDict[Connection, None] = OrderedDict()  # with unsynced watchers
        self.debt_s = 0.0  # the time by which each of its connections is ahead of the others
        self._rounds = 0
        self._swept_rounds = 0  # since a connection's turn

    def has_work(self) -> bool:
        return self.sweep.has_work() or self.near.has_work()

    def charge(self, took_s: float) -> None:
        """Divide the time of a round among its connections."""
        self.debt_s += min(max(took_s, ROUND_S_MIN), ROUND_S_MAX) / max(1, len(self.connections))

    def next_sweep(self) -> Sweep:
        """Return the sweep that gets this round. The lane must have work."""
        self._rounds += 1
        sweep, near = self.sweep, self.near
        if near.has_work() and (
            self._rounds % ROUNDS_PER_NEAR_ROUND == 2
            or not sweep.has_work()
            or sweep.would_skip(near.cohort)  # it would pass the cohort that `near` is serving
        ):
            return near
        self._swept_rounds += 1
        if 1 < len(self.connections) <= self._swept_rounds and near.cohort is None:
            self._swept_rounds = 0
            connection = next(iter(self.connections))
            self.connections.move_to_end(connection)
            cohort = next(iter(connection.unsynced)).cohort
            if cohort is not None and cohort is not sweep.cohort:
                near.detour = cohort.revision  # it serves this cohort once, out of order
                return near
        return sweep


def next_lane(lanes: list[Lane]) -> Lane | None:
    """Return the lane with work whose connections have had the least time, if any."""
    busy = [lane for lane in lanes if lane.has_work()]
    if not busy:
        return None
    chosen = min(busy, key=lambda lane: lane.debt_s)
    paid_s = chosen.debt_s
    for lane in lanes:
        lane.debt_s = max(0.0, lane.debt_s - paid_s)
    return chosen
