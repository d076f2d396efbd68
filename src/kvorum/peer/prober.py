"""The prober: measures a peer's health, round-trip time and clock drift.

Source: docs/facts/peer.md, "Endpoints" and "Streams".
"""

import asyncio
import json
from datetime import datetime
from typing import Final

from kvorum.base.histogram import Histogram
from kvorum.logs.logger import Logger
from kvorum.peer.http import PeerHttpError, PeerResponse
from kvorum.peer.options import PeerOptions
from kvorum.peer.poller import Poller
from kvorum.peer.pool import PeerRequest
from kvorum.peer.urls import UrlPicker
from kvorum.runtime.clock import unix_ms
from kvorum.server.metrics.families import ROUND_TRIP_SECONDS

PROBING_PATH: Final = "/raft/probing"
INTERVAL_S: Final = 4.0
CLOCK_DIFFERENCE_S_MAX: Final = 1.0
SAMPLE_WEIGHT: Final = 1 / 8
"""A probe's share in the smoothed round trip. Raw samples would let one late probe raise alerts."""
_PROBE: Final = PeerRequest("GET", PROBING_PATH, headers=(), body=b"")


class Prober:
    """Probes one member, in a background task."""

    def __init__(self, peer_id: int, urls: UrlPicker, options: PeerOptions, log: Logger) -> None:
        self._peer_id = peer_id
        self._urls = urls
        self._poller = Poller(options, options.config.raft_read_timeout_s)
        self._log = log
        self.is_healthy = True
        self.round_trips_s = Histogram(ROUND_TRIP_SECONDS)
        self._smoothed_s = 0.0
        self._logged_clock_drift = False
        self._task = asyncio.ensure_future(self._run())

    def stop(self) -> None:
        self._task.cancel()
        self._poller.close()

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(INTERVAL_S)
            try:
                response, took_s = await self._poller.request(self._urls.pick(), _PROBE)
                ahead_s = _time_of(response) - unix_ms() / 1000 + took_s / 2
            except (PeerHttpError, ValueError) as error:
                self._note_failure(error)
            else:
                self._note(took_s, ahead_s)

    def _note_failure(self, error: Exception) -> None:
        if self.is_healthy:
            self.is_healthy = False
            self._log.warn(
                "prober detected unhealthy status",
                remote_peer_id=f"{self._peer_id:x}",
                error=error,
            )

    def _note(self, took_s: float, ahead_s: float) -> None:
        """Record a successful probe. `ahead_s` is how far the peer's clock is ahead of ours."""
        self.is_healthy = True
        self._smoothed_s += SAMPLE_WEIGHT * (took_s - self._smoothed_s)
        self.round_trips_s.observe(self._smoothed_s)
        if abs(ahead_s) > CLOCK_DIFFERENCE_S_MAX and not self._logged_clock_drift:
            self._log.warn(
                "prober found high clock drift",
                remote_peer_id=f"{self._peer_id:x}",
                clock_drift=f"{ahead_s:.3f}s",
                rtt=f"{took_s:.6f}s",
            )
        self._logged_clock_drift = abs(ahead_s) > CLOCK_DIFFERENCE_S_MAX


def _time_of(response: PeerResponse) -> float:
    """Return the peer's Unix time in a probe response. Raises ValueError if it has none."""
    if response.status != 200:
        raise ValueError(f"unexpected http status {response.status}")
    payload = json.loads(response.body)
    if not isinstance(payload, dict) or not isinstance(payload.get("Now"), str):
        raise ValueError("the response has no time")
    # Go sends nanoseconds; Python keeps six digits.
    return datetime.fromisoformat(payload["Now"]).timestamp()
