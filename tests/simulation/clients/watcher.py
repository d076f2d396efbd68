"""A client that watches a range, and resumes on another member. `watches` checks what it gets."""

import asyncio
from contextlib import closing, suppress

from kvorum.errors import WireError
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.kv_pb2 import Event
from tests.simulation.checks.watches import Watch, Watches
from tests.simulation.clients.client import Client, Unanswered
from tests.simulation.clients.generator import Generator
from tests.simulation.world.machine import Machine
lazy from tests.simulation.clients.calls import Stream

WATCHES_MAX = 12
"""On one stream."""


def watch_request(requests: Generator, ids: list[int]) -> rpc.WatchRequest:
    """Return a random request for a stream whose watches have these IDs."""
    rng = requests.rng
    if requests.flip(0.15):
        return rpc.WatchRequest(progress_request={})
    if ids and requests.flip(0.25 if len(ids) < WATCHES_MAX else 1):
        return rpc.WatchRequest(cancel_request={"watch_id": rng.choice([*ids, 99])})
    fixed: dict[str, object] = {}
    if requests.flip(0.3):  # equal watches form a group
        fixed |= {"key": b"k", "range_end": b"l"}
    if requests.flip(0.4):
        future = requests.model.now.revision + rng.randint(1, 5)
        fixed["start_revision"] = future if requests.flip(0.2) else requests.revision()
    return rpc.WatchRequest(create_request=requests.message(rpc.WatchCreateRequest, **fixed))


class Watcher:
    """Args:
    start_revision: 0 starts at the member's next one.
    machine: the only member that it uses. By default it changes now and then.
    others: makes the requests of further watches, which come and go on the same stream.
    """

    def __init__(
        self,
        client: Client,
        key: bytes,
        range_end: bytes,
        start_revision: int = 0,
        machine: Machine | None = None,
        *,
        others: Generator | None = None,
    ) -> None:
        self.client = client
        self._sim, self._rng = client.sim, client.rng
        self._machine, self._others = machine, others
        self._stall_rate = self._rng.choice((0, 0.05, 0.5))
        request = rpc.WatchCreateRequest(
            key=key,
            range_end=range_end,
            start_revision=start_revision,
            prev_kv=self._rng.random() < 0.5,
            fragment=self._rng.random() < 0.5,
            progress_notify=True,
        )
        self._watch = Watch(self._sim.oracle.model, request)
        self._watches: Watches | None = None

    @property
    def next_revision(self) -> int:
        """The first revision that it has not received; 0 until that is known."""
        return self._watch.next_revision

    def missing(self, revision: int) -> list[Event]:
        """Return the events up to `revision` that it has not received."""
        return self._watch.owed(revision)

    def is_settled(self, revision: int) -> bool:
        """Return whether it has all events up to `revision`, and an answer to each request."""
        is_behind = self.next_revision and self.missing(revision)
        return not is_behind and (self._watches is None or self._watches.is_settled(revision))

    async def run(self) -> None:
        sim, rng = self._sim, self._rng
        while True:
            machine = self._machine or rng.choice(sim.members() or sim.machines)
            with suppress(Unanswered):
                if sim.oracle.model.now.auth.enabled and not self.client.token:
                    await self.client.log_in(machine)
                with closing(await self.client.open("Watch/Watch", machine)) as stream:
                    await self._use(stream, machine)
            if sim.is_eventful and rng.random() < 0.3:
                model = sim.oracle.model
                past = rng.randint(model.first_revision - 1, model.now.revision)
                self._watch.next_revision = past
            await asyncio.sleep(rng.random())

    async def _use(self, stream: Stream, machine: Machine) -> None:
        watches = self._watches = Watches(self._sim, machine, self.client.token)
        create = rpc.WatchRequest(create_request=self._watch.request)
        create.create_request.start_revision = self.next_revision
        self._watch = self._send(stream, create)
        reader = self._sim.spawn(self._read(stream, watches, machine))
        try:
            await self._write(stream, watches, machine, reader)
        finally:
            reader.cancel()
            self._watches = None

    def _send(self, stream: Stream, request: rpc.WatchRequest) -> Watch | None:
        self._sim.kernel.note(self.client.name, "-> watch", request)
        stream.send(request)
        return self._watches.sending(request)

    async def _write(
        self, stream: Stream, watches: Watches, machine: Machine, reader: asyncio.Task[None]
    ) -> None:
        """A calm client stays, so that a watcher that is stuck does not get a second chance."""
        sim, rng = self._sim, self._rng
        end_s, process = sim.kernel.now + rng.uniform(1, 15), machine.process
        while not reader.done() and machine in sim.members() and machine.process is process:
            if sim.is_eventful and sim.kernel.now > end_s:
                return
            if sim.is_eventful and self._others:
                for _ in range(rng.choice((1, 1, 4))):
                    ids = [
                        number for number, one in watches.by_id.items() if one is not self._watch
                    ]
                    self._send(stream, watch_request(self._others, ids))
            elif sim.is_eventful and rng.random() < 0.5:
                self._send(stream, rpc.WatchRequest(progress_request={}))
            await asyncio.wait([reader], timeout=rng.uniform(0, 2))

    async def _read(self, stream: Stream, watches: Watches, machine: Machine) -> None:
        sim, rng = self._sim, self._rng
        try:
            while not self._watch.has_ended and (response := await stream.receive()) is not None:
                sim.kernel.note(self.client.name, "<-", machine, "watch", response)
                watches.check(response)
                if response.cancel_reason.startswith("rpc error") and rng.random() < 0.5:
                    self.client.token = None  # it logs in for its next stream
                if sim.is_eventful and rng.random() < self._stall_rate / len(watches.by_id or [0]):
                    await asyncio.sleep(rng.uniform(0, 3))
        except WireError as error:
            sim.kernel.note(self.client.name, "<-", machine, "watch failed:", str(error))
            watches.check_error(error)
        except Unanswered:
            return
