"""Clients that write to a member on a watched disk, and note what they are promised, and when."""

import threading
from dataclasses import dataclass, field

import grpc

from kvorum.proto.rpc_pb2 import PutRequest
from tests.robustness.power_loss.starting import Promised, value_of
from tests.robustness.power_loss.watched_disk import WatchedDisk
from tests.support.calls import Calls
from tests.support.waiting import wait_until

WRITERS = 4
KEYS = 20
ANSWER_S = 60.0


@dataclass(frozen=True, slots=True)
class Acknowledged:
    """A put of `value_of(count)`."""

    moment: int
    """The record of the disk was so long when the answer was there."""
    key: bytes
    count: int
    revision: int


@dataclass(slots=True)
class Promises:
    """What clients were told."""

    disk: WatchedDisk
    puts: list[Acknowledged] = field(default_factory=list)

    @property
    def first_moment(self) -> int:
        """0: nothing was promised."""
        return self.puts[0].moment if self.puts else 0

    def put(self, calls: Calls, key: bytes, count: int) -> None:
        """Put `value_of(count)`. Waits for a member that is just starting."""
        request = PutRequest(key=key, value=value_of(count))
        response = calls.put_call(request, timeout=ANSWER_S, wait_for_ready=True)
        moment, revision = self.disk.recorded_bytes(), response.header.revision
        self.puts.append(Acknowledged(moment, key, count, revision))

    def at(self, moment: int) -> Promised:
        """All that had been promised at this moment."""
        told = [put for put in self.puts if put.moment <= moment]
        counts: dict[bytes, int] = {}
        for put in told:
            counts[put.key] = max(put.count, counts.get(put.key, 0))
        return Promised(counts, max((put.revision for put in told), default=0))


class Writers:
    """A `with` block during which several clients put, each to its own keys."""

    def __init__(self, target: str, promises: Promises) -> None:
        self._target = target
        self._promises = promises
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=(number,)) for number in range(WRITERS)
        ]

    def _write(self, number: int) -> None:
        count = 0
        with Calls(self._target) as calls:
            while not self._stop.is_set():
                count += 1
                try:
                    self._promises.put(calls, b"%d/%d" % (number, count % KEYS), count)
                except grpc.RpcError:
                    continue  # it has ended; nobody knows whether this one was written

    def wait_more(self, count: int) -> None:
        """Return when `count` more puts were acknowledged."""
        wanted = len(self._promises.puts) + count
        wait_until(
            lambda: len(self._promises.puts) >= wanted,
            "hardly anything is acknowledged",
            timeout_s=ANSWER_S,
        )

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(ANSWER_S)
            assert not thread.is_alive()
