"""Auto-compaction, periodic or by revision count. The clock is injected.

Periodic, with retention P: every member samples the current revision every min(P, 1 h) / 10 and
keeps the samples of the last P, so a new leader needs no handover. The first compaction comes after
P, later ones every min(P, 1 h), each to the revision of P ago. History younger than P stays
readable.

By revision, with retention N: every 5 minutes, to the current revision minus N.

A failed compaction is retried at the next poll. One that would compact nothing is skipped (3.5.1
proposes it anyway; later releases do not).

Source: docs/facts/flags.md, "Automatic compaction"; schedule, fields and texts observed on 3.5.1.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

from kvorum.errors import CompactedError, WireError
from kvorum.golang.text import NS_PER_S, duration_text
from kvorum.logs.logger import Logger
from kvorum.mvcc.retention import PERIODIC, REVISION, Retention

LONG_PERIOD_NS: Final = 3600 * NS_PER_S
"""Longer retention periods are compacted at this interval."""
POLLS_PER_INTERVAL: Final = 10
REVISION_INTERVAL_NS: Final = 300 * NS_PER_S


class Rule(Protocol):
    """A compaction policy. `note` and `due` are called alternately, `poll_interval_s` apart."""

    mode: str
    poll_interval_s: float

    def note(self, revision: int) -> None:
        """Sample the current revision."""
        ...

    def due(self, revision: int) -> int | None:
        """Return the revision to compact to, given the current one, or None if none is due."""
        ...

    def permitted(self, revision: int) -> int:
        """Return the highest revision that the retention allows to compact; 0 or less: none."""
        ...

    def done(self, revision: int) -> None:
        """Record a successful compaction."""
        ...

    def fields(self) -> dict[str, Any]:
        """Return the log fields that describe the policy."""
        ...


class Periodic:
    """Retains the history of the last `period_ns`. `clock_ns` is a monotonic clock."""

    mode = PERIODIC

    def __init__(self, period_ns: int, clock_ns: Callable[[], int]) -> None:
        interval_ns = min(period_ns, LONG_PERIOD_NS)
        poll_ns = interval_ns // POLLS_PER_INTERVAL
        assert poll_ns > 0, period_ns
        self.poll_interval_s = poll_ns / NS_PER_S
        self._clock_ns = clock_ns
        self._period_ns = period_ns
        self._interval_ns = interval_ns
        self._wait_ns = period_ns
        """The delay from the last success, or from startup, to the next compaction."""
        self._since_ns = clock_ns()
        self._notes: deque[tuple[int, int]] = deque(maxlen=period_ns // poll_ns + 1)
        """Samples of the revision, with their times."""
        self._aged = 0
        """The newest sample that is older than the retention period."""
        self._compacted = 0

    def note(self, revision: int) -> None:
        if len(self._notes) == self._notes.maxlen:
            self._aged, _ = self._notes[0]
        self._notes.append((revision, self._clock_ns()))

    def due(self, revision: int) -> int | None:
        oldest, _ = self._notes[0]
        if self._clock_ns() - self._since_ns < self._wait_ns or oldest == self._compacted:
            return None
        self._wait_ns = self._interval_ns
        return oldest

    def permitted(self, revision: int) -> int:
        if not self._notes:
            return 0
        oldest, noted_ns = self._notes[0]
        return oldest if self._clock_ns() - noted_ns >= self._period_ns else self._aged

    def done(self, revision: int) -> None:
        self._compacted = revision
        self._since_ns = self._clock_ns()

    def fields(self) -> dict[str, Any]:
        return {"compact_period": duration_text(self._period_ns / NS_PER_S)}


class ByRevision:
    """Retains the last `retention` revisions."""

    mode = REVISION
    poll_interval_s = REVISION_INTERVAL_NS / NS_PER_S

    def __init__(self, retention: int) -> None:
        assert retention > 0, retention
        self._retention = retention
        self._compacted = 0

    def note(self, revision: int) -> None:
        """Do nothing: only the current revision matters."""

    def due(self, revision: int) -> int | None:
        target = revision - self._retention
        return None if target <= 0 or target == self._compacted else target

    def permitted(self, revision: int) -> int:
        return revision - self._retention

    def done(self, revision: int) -> None:
        self._compacted = revision

    def fields(self) -> dict[str, Any]:
        return {"revision_compaction_retention": self._retention}


def rule_of(retention: Retention, clock_ns: Callable[[], int]) -> Rule:
    if retention.mode == REVISION:
        return ByRevision(retention.amount)
    return Periodic(retention.amount, clock_ns)


class Compactor:
    """Polls a policy and proposes the compactions that are due.

    Args:
        is_leader: returns whether this member is the leader, which alone compacts.
        compact: proposes a compaction; raises WireError.
        clock_ns: a monotonic clock, for logged durations.
    """

    def __init__(
        self,
        rule: Rule,
        *,
        revision: Callable[[], int],
        is_leader: Callable[[], bool],
        compact: Callable[[int], Awaitable[object]],
        sleep: Callable[[float], Awaitable[None]],
        clock_ns: Callable[[], int],
        log: Logger,
    ) -> None:
        self._rule = rule
        self._revision = revision
        self._is_leader = is_leader
        self._compact = compact
        self._sleep = sleep
        self._clock_ns = clock_ns
        self._log = log

    async def run(self) -> None:
        """Compact whenever it is due, until cancelled."""
        rule = self._rule
        while True:
            rule.note(self._revision())
            await self._sleep(rule.poll_interval_s)
            if not self._is_leader():
                continue
            target = rule.due(self._revision())
            if target is not None:
                await self._make(target)

    async def _make(self, target: int) -> None:
        rule, log = self._rule, self._log
        fields = {"revision": target, **rule.fields()}
        log.info(f"starting auto {rule.mode} compaction", **fields)
        started_ns = self._clock_ns()
        try:
            await self._compact(target)
        except CompactedError:
            pass  # by a client or a previous leader
        except WireError as error:
            retry = duration_text(rule.poll_interval_s)
            log.warn(
                f"failed auto {rule.mode} compaction", **fields, retry_interval=retry, error=error
            )
            return
        took = duration_text((self._clock_ns() - started_ns) / NS_PER_S)
        log.info(f"completed auto {rule.mode} compaction", **fields, took=took)
        rule.done(target)
