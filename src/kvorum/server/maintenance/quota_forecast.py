"""Forecasts when the database reaches its quota, and warns in time.

Compactions make the size in use a sawtooth, so the forecast compares peaks: that of the newer half
of the samples with that of the older half.
"""

import math
from collections import deque
from collections.abc import Callable
from typing import Final

from kvorum.golang.text import format_size
from kvorum.logs.logger import Logger
from kvorum.rules.defrag import HOURS_WARNED, USAGE_WARNED, Sizes
from kvorum.runtime.clock import monotonic_s
from kvorum.server.interfaces.metrics import Values

POLL_INTERVAL_S: Final = 60.0
SAMPLES_MAX: Final = 360
"""Samples kept: 6 hours."""
SAMPLES_MIN: Final = 10
"""Samples needed for a forecast."""
LOG_REPEAT_INTERVAL_S: Final = 86_400.0
HOUR_S: Final = 3600.0


class QuotaForecast:
    """Samples the database size. Call `poll` every `POLL_INTERVAL_S`."""

    def __init__(self, sizes: Callable[[], Sizes], log: Logger) -> None:
        self._sizes = sizes
        self._log = log
        self._seen: deque[int] = deque(maxlen=SAMPLES_MAX)
        self._logged_s = -math.inf

    def poll(self) -> None:
        """Take a sample, and warn if the quota is near."""
        sizes = self._sizes()
        self._seen.append(sizes.in_use)
        hours = self.hours_until_full()
        if sizes.usage < USAGE_WARNED and (hours is None or hours >= HOURS_WARNED):
            self._logged_s = -math.inf
        elif monotonic_s() >= self._logged_s + LOG_REPEAT_INTERVAL_S:
            self._logged_s = monotonic_s()
            self._log.warn(
                "the database is nearing its quota, at which writes are rejected (NOSPACE)",
                current_db_size=format_size(sizes.size),
                current_db_size_in_use=format_size(sizes.in_use),
                quota_size=format_size(int(sizes.quota)),
                hours_until_full="unknown" if hours is None else f"{hours:.1f}",
                remediation="`kvorum keys top` shows what uses the space; compact history "
                "(--auto-compaction-retention) and defragment, or raise --quota-backend-bytes",
            )

    def hours_until_full(self) -> float | None:
        """Return the forecast: infinity without growth, None without enough samples or a quota."""
        seen, quota = list(self._seen), self._sizes().quota
        if len(seen) < SAMPLES_MIN or math.isinf(quota):
            return None
        half = len(seen) // 2
        highest = max(seen[-half:])
        growth = highest - max(seen[:-half])
        if growth <= 0:
            return math.inf
        return max(0.0, quota - highest) / growth * half * POLL_INTERVAL_S / HOUR_S

    def values(self) -> Values:
        hours = self.hours_until_full()
        return {} if hours is None else {"kvorum_db_hours_until_full": hours}
