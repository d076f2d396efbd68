"""The rate limit of long scans.

Any read delays a write that arrives meanwhile, and on stock etcd its garbage triggers collections
that delay more. So the writes' p99 only holds if scans run a small share of the time.
"""

from math import inf

from kvorum.ops.keys.pager import PAGE_KEYS

KEYS_PER_S = 2_500
BURST_KEYS = 10_000
WINDOW_COST_KEYS = 100
"""Counting a window costs about as much as reading this many keys."""
WRITES_PER_S = 20
"""Up to this rate, a scan meets too few writes to be worth slowing down."""
QUIET_S = 5.0
"""A cluster that has stayed within that rate for this long is scanned at full speed."""


class Throttle:
    """A token bucket of keys, shared by all scans. It applies only while the cluster is busy."""

    def __init__(self) -> None:
        self._revision, self._revision_s = 0, -inf
        """The start of the second in which writes are being counted."""
        self._busy_s = -inf
        self._full_s = -inf
        """When the bucket is full again."""
        self.is_active = False
        """Whether the last page with keys made its scan wait."""

    def delay_s(self, now_s: float, revision: int, keys: int) -> float:
        """Account for a page that was read at `revision`. Returns how long its scan must wait."""
        elapsed_s = now_s - self._revision_s
        if revision - self._revision > WRITES_PER_S * max(1, elapsed_s):
            self._busy_s = now_s
        if elapsed_s >= 1:
            self._revision, self._revision_s = revision, now_s
        if now_s - self._busy_s > QUIET_S:
            self.is_active = False
            return 0
        if not keys:
            return 0
        self._full_s = max(self._full_s, now_s) + max(keys, PAGE_KEYS) / KEYS_PER_S
        delay_s = max(0, self._full_s - now_s - BURST_KEYS / KEYS_PER_S)
        self.is_active = delay_s > 0
        return delay_s
