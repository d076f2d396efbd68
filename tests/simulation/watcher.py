"""A watch that resumes on another member, and checks that its events are complete and in order."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from kvorum.errors import WireError
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.kv_pb2 import Event
from tests.simulation.client import Client
from tests.simulation.machine import Machine
from tests.simulation.model import is_within
from tests.simulation.timeline import describe


class Watcher:
    """Attributes:
    next_revision: the first revision that it has not received; 0 until it is created.
    """

    def __init__(self, client: Client, key: bytes, range_end: bytes) -> None:
        self.client = client
        self.next_revision = 0
        self._sim, self._rng = client.sim, client.rng
        self._model = client.sim.oracle.model
        self._request = rpc.WatchCreateRequest(
            key=key, range_end=range_end, prev_kv=self._rng.random() < 0.5, progress_notify=True
        )
        self._stall_rate = self._rng.choice((0, 0.05, 0.5))
        self._stream: Any = None

    def missing(self, revision: int) -> list[Event]:
        """Return the events up to `revision` that it has not received."""
        history = self._model.events[self.next_revision : revision + 1]
        return [one for events in history for one in events if is_within(one.kv.key, self._request)]

    async def run(self) -> None:
        while True:
            machine = self._rng.choice(self._sim.members() or self._sim.machines)
            if machine.is_serving:
                await self._watch(machine)
            if self._sim.is_eventful and self._rng.random() < 0.3:
                self.next_revision = self._rng.randint(0, self._model.now.revision)
            await asyncio.sleep(self._rng.random())

    async def _watch(self, machine: Machine) -> None:
        own, loop, closed = asyncio.get_running_loop(), machine.loop, asyncio.Event()
        self._close = machine.client_connections[self] = lambda: own.call_soon(closed.set)
        self._is_refused = False
        task = loop.create_task(self._serve(machine))
        timer = own.call_later(self._rng.uniform(1, 15), closed.set)
        try:
            await closed.wait()
        finally:
            loop.call_soon(task.cancel)
        timer.cancel()
        machine.client_connections.pop(self, None)
        self._stream = None
        if self._is_refused:
            await self.client.log_in(machine)

    # On the member's event loop.

    async def _serve(self, machine: Machine) -> None:
        try:
            api = await self.client.api_of(machine.server, self.client.token)
        except WireError:
            return
        if self not in machine.client_connections:
            return
        sink = _Sink(self, machine)
        sink.stream = self._stream = stream = api.new_watch_stream(sink)
        try:
            self._request.start_revision = self.next_revision
            self._sim.kernel.note(
                self.client.name, "->", machine, "watch", f"from revision {self.next_revision}"
            )
            stream.handle(rpc.WatchRequest(create_request=self._request))
            while True:
                await asyncio.sleep(self._rng.uniform(0, 4))
                stream.handle(rpc.WatchRequest(progress_request={}))
        finally:
            stream.close()

    def receive(self, sink: _Sink, response: rpc.WatchResponse) -> bool:
        if sink.stream is not self._stream:
            return True
        self._sim.kernel.note(self.client.name, "<-", sink.machine, "watch", response)
        self._check(response)
        if self._sim.is_eventful and self._rng.random() < self._stall_rate:
            stall_s = self._rng.uniform(0, 3)
            self._sim.kernel.note(self.client.name, f"stops reading for {stall_s:.2f} s")
            asyncio.get_running_loop().call_later(stall_s, sink.stream.writable)
            return False
        return True

    def _check(self, response: rpc.WatchResponse) -> None:
        check, first = self._sim.kernel.check, self.next_revision
        if response.compact_revision:
            is_right = first < response.compact_revision <= self._model.now.compacted
            check(is_right, "watch", lambda: f"revision {first} is not compacted")
            self.next_revision = response.compact_revision
            self._stream = None
            self._close()
        elif response.canceled:
            self._is_refused = True
            self._stream = None
            self._close()
        elif response.created:
            self.next_revision = first or response.header.revision + 1
        else:
            events = response.events
            last = events[-1].kv.mod_revision if events else response.header.revision
            expected = [one for one in self.missing(last) if not self._is_dropped(one, events)]
            check(
                len(events) == len(expected) and all(map(self._matches, events, expected)),
                "watch",
                lambda: (
                    f"{self.client.name} got the revisions {_revisions(events)}, and expected"
                    f" {_revisions(expected)}:\n{describe(*expected)}"
                ),
            )
            self.next_revision = max(first, last + 1)

    def _is_dropped(self, expected: Event, events: Sequence[Event]) -> bool:
        return (
            self._model.may_run_3_4
            and expected.type == Event.DELETE
            and expected.kv.mod_revision <= self._model.now.compacted
            and all(one.kv != expected.kv for one in events)
        )

    def _matches(self, event: Event, expected: Event) -> bool:
        if not event.HasField("prev_kv") and (
            not self._request.prev_kv or event.kv.mod_revision <= self._model.now.compacted
        ):
            return (event.type, event.kv) == (expected.type, expected.kv)
        return event == expected


def _revisions(events: Sequence[Event]) -> list[int]:
    return [one.kv.mod_revision for one in events]


class _Sink:
    def __init__(self, watcher: Watcher, machine: Machine) -> None:
        self.watcher, self.machine = watcher, machine
        self.stream: Any = None

    def send(self, message: bytes) -> bool:
        return self.watcher.receive(self, rpc.WatchResponse.FromString(message))

    def send_parts(self, parts: Sequence[bytes]) -> bool:
        return self.send(b"".join(parts))
