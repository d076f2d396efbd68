"""A cluster's recent activity, from the differences between probes of its members' metrics."""

import math
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass

from kvorum.ops.status.http_probes import HttpProbe, quantile_s

SAMPLES_MAX = 300
WINDOW_S = 300.0
INTERVAL_S_MIN = 1.0
"""Rates over a shorter time are noise."""
INTERVAL_S_MAX = 12.0
"""A longer pause is a gap: a sample without values."""
REQUESTS = "grpc_server_started_total"
WAL_FSYNC = "etcd_disk_wal_fsync_duration_seconds"


@dataclass(frozen=True, slots=True)
class Sample:
    """The cluster since the previous sample. None means unknown."""

    time_s: float
    requests_per_s: float | None
    """RPCs to all members."""
    fsync_p99_s: float | None
    """Of the slowest member."""
    size_bytes: int | None
    """Of the largest database."""


class Activity:
    """The most recent samples, oldest first."""

    def __init__(self) -> None:
        self.samples: deque[Sample] = deque(maxlen=SAMPLES_MAX)
        self._time_s = -math.inf
        self._probes: Mapping[int, HttpProbe] = {}

    def add(self, time_s: float, probes: Mapping[int, HttpProbe], size_bytes: int | None) -> None:
        """Record the probes of the reachable members, by member ID."""
        interval_s = time_s - self._time_s
        if 0 <= interval_s < INTERVAL_S_MIN:
            return
        if interval_s < 0:  # the clock was set back
            self.samples.clear()
        while self.samples and self.samples[0].time_s < time_s - WINDOW_S:
            self.samples.popleft()
        if not 0 <= interval_s <= INTERVAL_S_MAX:
            self._probes = {}
            if self.samples:
                self.samples.append(Sample(time_s - interval_s / 2, None, None, None))
        rates, fsyncs = [], []
        for member_id in probes.keys() & self._probes.keys():
            before = self._probes[member_id].values
            added = {
                name: value - before.get(name, 0)
                for name, value in probes[member_id].values.items()
                if name.startswith((REQUESTS, WAL_FSYNC))
            }
            if before and added and min(added.values()) >= 0:  # a restart resets the counters
                requests = sum(value for name, value in added.items() if name.startswith(REQUESTS))
                rates.append(requests / interval_s)
                fsyncs.append(quantile_s(added, WAL_FSYNC, 0.99))
        rate, fsync_s = sum(rates), max(filter(None, fsyncs), default=math.inf)
        # Without one of the reachable members, the sum and the maximum would be too low.
        is_known = len(rates) == len(probes) > 0
        is_bounded = is_known and math.isfinite(fsync_s)
        self.samples.append(
            Sample(time_s, rate if is_known else None, fsync_s if is_bounded else None, size_bytes)
        )
        self._time_s, self._probes = time_s, probes
