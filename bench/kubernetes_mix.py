"""A model of a Kubernetes cluster's writes, with the inputs of docs/reference/sizing.md."""

from collections import deque
from collections.abc import Iterator
from itertools import chain
from operator import itemgetter
from random import Random

PERIOD_S, LEASE_INTERVAL_S, EVENT_TTL_S = 300, 10, 3600
PODS_PER_NODE = 30
REPLACED_SHARE = 0.04
"""Of the Pods, in each period."""
POD_STAGES = (0.6, 0.7, 0.8, 0.9, 1.0)
"""A new Pod grows to its size in these writes, and each has an Event."""
LEASE_BYTES, EVENT_BYTES, NODE_BYTES = 500, (700, 1_300), (13_000, 17_000)

Change = tuple[bytes, int | None]
"""A key and the size of its new value, or None for a delete."""
Timed = Iterator[tuple[float, Change]]


class KubernetesMix:
    def __init__(self, rng: Random, nodes: int, pod_bytes: tuple[int, int]) -> None:
        self._rng, self._nodes, self._pod_bytes = rng, nodes, pod_bytes
        self._pods = [self._new_key("pods") for _ in range(nodes * PODS_PER_NODE)]
        self._events: deque[tuple[float, bytes]] = deque()
        self._now_s = 0

    def load(self) -> list[Change]:
        return [(pod, self._rng.randint(*self._pod_bytes)) for pod in self._pods]

    def period(self) -> list[Change]:
        """Return the writes between two of kube-apiserver's compactions."""
        timed = sorted(chain(self._heartbeats(), self._churn(), self._expiry()), key=itemgetter(0))
        self._now_s += PERIOD_S
        return [change for _, change in timed]

    def _new_key(self, resource: str) -> bytes:
        return f"/registry/{resource}/default/{self._rng.randbytes(16).hex()}".encode()

    def _heartbeats(self) -> Timed:
        for node in range(self._nodes):
            phase = node / self._nodes
            status = b"/registry/minions/node%d" % node, self._rng.randint(*NODE_BYTES)
            yield self._now_s + phase * PERIOD_S, status
            lease = b"/registry/leases/kube-node-lease/node%d" % node, LEASE_BYTES
            for second in range(0, PERIOD_S, LEASE_INTERVAL_S):
                yield self._now_s + second + phase * LEASE_INTERVAL_S, lease

    def _churn(self) -> Timed:
        rng, pods = self._rng, self._pods
        rng.shuffle(pods)
        for index in range(round(REPLACED_SHARE * len(pods))):
            time_s = self._now_s + rng.uniform(0, PERIOD_S - 2 * len(POD_STAGES))
            yield time_s, (pods[index], None)
            pods[index], size = self._new_key("pods"), rng.randint(*self._pod_bytes)
            for stage in POD_STAGES:
                event = self._new_key("events")
                yield time_s, (pods[index], int(stage * size))
                yield time_s + 1, (event, rng.randint(*EVENT_BYTES))
                # The Events of a minute share a lease.
                self._events.append((time_s // 60 * 60 + EVENT_TTL_S, event))
                time_s += 2

    def _expiry(self) -> Timed:
        while self._events and self._events[0][0] < self._now_s + PERIOD_S:
            time_s, event = self._events.popleft()
            yield time_s, (event, None)
