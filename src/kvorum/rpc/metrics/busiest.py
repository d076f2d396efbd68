"""Hot key, prefix and client statistics for `kvorum keys busy`.

They cost nothing unless a measurement is running. During one, `Busiest` samples calls at a
decreasing rate: all of the first 2,000, then half of them at random, and so on. So the overhead on
a busy member is small, and memory is bounded.
"""

import random
from collections.abc import Callable
from typing import Final

from kvorum.proto.insight_pb2 import BusiestResponse, Busy
from kvorum.rpc.metrics.calls import Client, EndedCall
from kvorum.rpc.metrics.requests import INSPECTED_PARTS_MAX, Touch, touched
from kvorum.rules.load import load_of

SAMPLING_STEP: Final = 2_000
"""After this many calls one in two is sampled, after twice as many one in three."""
NAMES_MAX: Final = 20_000
"""Distinct keys, prefixes or clients that are counted. Later ones are ignored."""


class Counts(dict[bytes, list[int]]):
    """`[reads, writes, bytes]` by name. A sampled call counts `weight` times."""

    def add(self, name: bytes, weight: int, size_bytes: int, *, is_write: bool) -> None:
        counts = self.get(name)
        if counts is None:
            if len(self) >= NAMES_MAX:
                return
            counts = self[name] = [0, 0, 0]
        counts[is_write] += weight
        counts[2] += weight * size_bytes

    def busiest(self, limit: int) -> list[Busy]:
        ranked = sorted(self.items(), key=lambda item: (-load_of(*item[1]), item[0]))
        return [
            Busy(name=name, reads=n[0], writes=n[1], size_bytes=n[2]) for name, n in ranked[:limit]
        ]


class Busiest:
    """Counts calls on the keys under a prefix. `user_of` returns a client's user name."""

    def __init__(self, prefix: bytes, user_of: Callable[[Client], bytes]) -> None:
        self._prefix = prefix
        self._user_of = user_of
        self._calls = 0
        self._keys, self._prefixes, self._clients = Counts(), Counts(), Counts()

    def report(self, call: EndedCall) -> None:
        """Sample a finished call, successful or not."""
        self._calls += 1
        weight = 1 + self._calls // SAMPLING_STEP
        if weight > 1 and random.random() * weight >= 1:
            return
        looked_at = touched(call.request(), INSPECTED_PARTS_MAX)
        touches = [touch for touch in looked_at if touch.overlaps(self._prefix)]
        size_bytes = len(call.message) + (0 if call.response is None else len(call.response))
        for touch in touches:
            self._count(touch, weight, size_bytes // len(touches))
        if touches:
            is_write = any(touch.is_write for touch in touches)
            self._clients.add(self._name(call.client), weight, size_bytes, is_write=is_write)

    def _count(self, touch: Touch, weight: int, size_bytes: int) -> None:
        is_write = touch.is_write
        self._prefixes.add(
            touch.key[: touch.key.rfind(b"/") + 1], weight, size_bytes, is_write=is_write
        )
        if not touch.range_end:
            self._keys.add(touch.key, weight, size_bytes, is_write=is_write)

    def _name(self, client: Client) -> bytes:
        """Return `user@address`, without the port, which changes with each connection."""
        address = client.remote.rpartition(":")[0] or client.remote
        user = self._user_of(client) or client.common_name
        return user + b"@" + address.encode() if user else address.encode()

    def response(self, limit: int) -> BusiestResponse:
        return BusiestResponse(
            calls=self._calls,
            keys=self._keys.busiest(limit),
            folders=self._prefixes.busiest(limit),
            clients=self._clients.busiest(limit),
        )
