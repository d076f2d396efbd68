import asyncio
import time

import pytest

from kvorum.client import keepalive, lease
from kvorum.client.calls import retry


class Clock:
    """The time of the event loop, of deadlines and of leases, which a test can move forward.

    Give the timeout under test a length that no stall reaches, and `advance` past it.
    """

    def __init__(self) -> None:
        self._offset_s = 0.0

    def __call__(self) -> float:
        return time.monotonic() + self._offset_s

    def advance(self, seconds: float) -> None:
        self._offset_s += seconds


@pytest.fixture
async def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(asyncio.get_running_loop(), "time", clock)
    for module in (keepalive, lease, retry):
        monkeypatch.setattr(module, "monotonic", clock)
    return clock
