"""Counts of durations and sizes by bucket: what the metrics call a histogram.

Made for the path of a request: `observe` takes 0.15 to 0.2 µs (CPython 3.11) and allocates nothing.
How it looks to Prometheus is the business of `rpc.metrics`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import final


def doubling(first: float, count: int) -> tuple[float, ...]:
    """`count` upper bounds, each twice the one before."""
    return tuple(first * 2**power for power in range(count))


@final
class Histogram:
    """Counts of values by bucket. One thread at a time observes; any may read.

    Attributes:
        bounds: upper bounds of the buckets, included in them, ascending. Behind the last one there
            is a bucket without bound.
        counts: values seen in each bucket alone.
        sum: of all values.
    """

    __slots__ = ("_lowest", "bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = tuple(bounds)
        self._lowest = float(bounds[0])  # most requests are below it, and need no search
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0

    def observe(self, value: float) -> None:
        self.counts[0 if value <= self._lowest else bisect_left(self.bounds, value)] += 1
        self.sum += value

    def observe_all(self, value: float, count: int) -> None:
        """Observe `count` values that are `value` on average."""
        self.counts[bisect_left(self.bounds, value)] += count
        self.sum += value * count

    def cumulative(self) -> list[int]:
        """Values up to each bound; the last is the number of all."""
        return list(accumulate(self.counts))


SECONDS = doubling(0.001, 14)
"""Of what waits for the disk: 1 ms to 8 s. Source: docs/facts/client.md, "Metrics"."""

SHORT_SECONDS = doubling(0.0001, 20)
"""Of single requests: 0.1 ms to 52 s."""
