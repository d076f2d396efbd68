"""The median of the rounds' ratios, with its 95% confidence interval.

Each round is below the true median with a probability of one half, whatever the distribution. So
the binomial distribution says how many rounds to drop at each end, as in a sign test. That suits
latencies, whose outliers would dominate an interval around the mean.
"""

import math
import statistics
from collections.abc import Sequence
from dataclasses import dataclass

CONFIDENCE = 0.95
ROUNDS_MIN = 6
"""With fewer, even the range of all rounds misses the median too often."""


@dataclass(frozen=True, slots=True)
class Ratio:
    median: float
    low: float
    """0 if only an upper bound is known."""
    high: float

    @property
    def is_about_equal(self) -> bool:
        """Whether the interval, as it is shown, includes 1."""
        return round(self.low, 2) <= 1 <= round(self.high, 2)

    def __str__(self) -> str:
        if not self.low:
            hundredths = math.ceil(round(self.high * 100, 6))  # rounded down, it is no bound
            return f"below {number(hundredths / 100)}"
        median = "about equal" if self.is_about_equal else number(self.median)
        return f"{median} ({number(self.low)} to {number(self.high)})"


def median_ratio(ratios: Sequence[float]) -> Ratio | None:
    """Return None if there are too few for an interval."""
    ordered, count = sorted(ratios), len(ratios)
    found, tail = None, 0.0
    for dropped in range(count // 2):
        tail += math.comb(count, dropped) / 2**count
        if 1 - 2 * tail >= CONFIDENCE:
            found = Ratio(statistics.median(ordered), ordered[dropped], ordered[-1 - dropped])
    return found


def number(value: float) -> str:
    if abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}"
