"""Puts at an even rate, whoever answers; what was acknowledged is written down."""

import random
import threading
import time
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import grpc

from kvorum.runtime.clock import unix_ms
from tests.support.calls import Calls
from tests.support.robustness.worker import Worker

BURST_S = 0.02
"""Time between two handfuls of puts."""
ON_THE_WAY_MAX = 500
"""Puts without an answer yet; with more, a slow member slows the rate down."""
KEYS = 2000
VALUE_BYTES = 100


class Put(NamedTuple):
    """One that was acknowledged."""

    revision: int
    key: bytes
    value: bytes
    begun_ms: int
    """By the clock of the wall: no member had it before."""
    ended_ms: int


@dataclass
class SteadyLoad(Worker):
    """Puts keys of a small set again and again while the block runs, `per_s` in a second."""

    targets: list[str]
    per_s: float
    acknowledged: list[Put] = field(default_factory=list)
    failed: int = 0
    _free: threading.Semaphore = field(
        default_factory=lambda: threading.BoundedSemaphore(ON_THE_WAY_MAX)
    )

    def _run(self) -> None:
        rng = random.Random(1)
        connections = [Calls(target) for target in self.targets]
        sent, begun_s = 0, time.monotonic()
        while not self._stop.wait(BURST_S):
            due = int((time.monotonic() - begun_s) * self.per_s)
            # What a pause of the machine has held up is not sent all at once.
            for number in range(max(sent, due - ON_THE_WAY_MAX), due):
                self._free.acquire()
                self._put(rng.choice(connections), b"key%05d" % rng.randrange(KEYS), number)
            sent = due
        for _ in range(ON_THE_WAY_MAX):  # all have been answered, or were given up
            self._free.acquire()
        for one in connections:
            one.channel.close()

    def _put(self, calls: Calls, key: bytes, number: int) -> None:
        value, begun_ms = b"%0*d" % (VALUE_BYTES, number), unix_ms()

        def done(call: Any) -> None:
            if call.code() is grpc.StatusCode.OK:
                revision = call.result().header.revision
                self.acknowledged.append(Put(revision, key, value, begun_ms, unix_ms()))
            else:
                self.failed += 1
            self._free.release()

        calls.put_async(key, value).add_done_callback(done)
