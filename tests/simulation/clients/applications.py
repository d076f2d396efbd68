"""Programs that use `kvorum.client`, with its balancer, retries, logins, watches and locks.

Each is a process on a host of its own, which faults pause or cut off. They check what the library
promises, against the model's history. Nothing else touches their keys or leases.
"""

import asyncio
import contextlib
import logging
from collections.abc import Iterator
from typing import Any

from kvorum.client import Client
from kvorum.client.errors import CRASHED, ClusterRestoredError
from kvorum.client.options import ClientOptions, WatchLimits
from kvorum.errors import CompactedError, NoSpaceError, WireError
from tests.simulation.checks.holders import Holders
from tests.simulation.situations import situation
from tests.simulation.world.kernel import Process
from tests.simulation.world.loop import Loop
lazy from tests.simulation.cluster import Simulation

PREFIX, PREFIX_END = b"c/", b"c0"
INTERVAL_S = 0.5

UNKNOWN_WRITE = situation("a write of the library has an unknown outcome")
RESUMED_WATCH = situation("a watch of the library resumes")


class Applications:
    """Runs them in half of the seeds, until `sim.is_eventful` ends.

    Attributes:
        refused: the values of writes that the library has reported as not applied.
    """

    def __init__(self, sim: Simulation, count: int | None = None) -> None:
        self._sim, rng = sim, sim.kernel.rng("applications")
        self.holders = Holders(sim)
        self.refused: set[bytes] = set()
        self._written: set[bytes] = set()
        self._next_revision = 0
        count = rng.choice((0, 0, 2, 3)) if count is None else count
        self._all = [Application(sim, self, f"app{number}") for number in range(count)]
        sim.client_hosts += self._all
        # Its warnings would go to stderr. A crash in the library is also raised as an error.
        sim._patches.set(logging.getLogger("kvorum.client"), "disabled", True)
        if count:
            self._round()

    def finish(self) -> None:
        self._sim.run_until(lambda: all(one.is_done for one in self._all), "the applications end")
        self._audit()

    def _round(self) -> None:
        self._sim.kernel.after(INTERVAL_S, self._round)
        self._audit()

    def _audit(self) -> None:
        """Check the writes since the last round. Each has a value of its own."""
        history, check = self._sim.oracle.model.events, self._sim.kernel.check
        for event in events_in(history[self._next_revision :]):
            value = event.kv.value
            check(value not in self._written, "applied twice", f"the write of {value}".__str__)
            self._written.add(value)
        self._next_revision = len(history)
        wrong = self._written & self.refused
        check(not wrong, "failed write", lambda: f"the library said that {min(wrong)} has failed")
        self.holders.check_leases()


def events_in(history: list[Any]) -> list[Any]:
    return [one for events in history for one in events if one.kv.key.startswith(PREFIX)]


class Application:
    """One program, and its host."""

    is_powered = True

    def __init__(self, sim: Simulation, group: Applications, name: str) -> None:
        self._sim, self._group, self.name = sim, group, name
        self._kernel, self._model = sim.kernel, sim.oracle.model
        self.rng = sim.kernel.rng(name)
        self.is_done = False
        self._watched = 1
        """The first revision that its watch has not reported."""
        # The library counts a TTL without a margin, so no member's clock may be faster.
        self.process = Process(sim.kernel, name, 1 + sim.settings.drift, sim.settings.jitter_s)
        self.process.host = self
        loop = Loop(self.process.spawn(lambda: loop.run_until_complete(self._main())))

    def __repr__(self) -> str:
        return self.name

    def on_uncaught(self, error: BaseException) -> None:
        self._kernel.fail(error)

    def _check(self, condition: object, name: str, detail: str) -> None:
        self._kernel.check(condition, name, lambda: f"{self.name}: {detail}")

    def _endpoints(self) -> list[str]:
        return [one.client_url for one in self._sim.members() or self._sim.machines]

    async def _main(self) -> None:
        rng = self.rng
        options = ClientOptions(
            timeout_s=rng.choice((1, 5, 20)),
            round_robin=rng.random() < 0.5,
            read_attempt_s=rng.choice((0.3, 2)),
            require_leader=rng.random() < 0.3,
            retry_delay_s=0.2,
            retry_delay_s_max=1,
            watch_progress_interval_s=rng.choice((1, 5)),
        )
        limits = WatchLimits(responses_max=rng.choice((2, 1_000)))
        login = {"user": "root", "password": "secret"}
        self.client = Client(self._endpoints(), **login, options=options, watch_limits=limits)
        async with self.client, asyncio.TaskGroup() as tasks:
            endless = tasks.create_task(self._watch()), tasks.create_task(self._follow_members())
            await asyncio.gather(self._repeat(self._use_keys), self._repeat(self._contend))
            end = len(self._model.events)
            while events_in(self._model.events[self._watched : end]):  # noqa: ASYNC110
                await asyncio.sleep(INTERVAL_S)
            for task in endless:
                task.cancel()
        self.is_done = True

    async def _follow_members(self) -> None:
        while True:
            await asyncio.sleep(2)
            if [*self.client.endpoints] != self._endpoints():
                self.client.use_endpoints(self._endpoints())

    async def _repeat(self, step: Any) -> None:
        while self._sim.is_eventful:
            with self._failing():
                await step()
            await asyncio.sleep(self.rng.expovariate(2))

    @contextlib.contextmanager
    def _failing(self) -> Iterator[None]:
        try:
            yield
        except WireError as error:
            self._kernel.note(self.name, "failed:", repr(error))
            is_wrong = CRASHED in str(error) or isinstance(error, ClusterRestoredError)
            self._check(not is_wrong, "library", repr(error))

    async def _contend(self) -> None:
        await self._group.holders.contend(self)

    # Keys.

    async def _use_keys(self) -> None:
        await (self._write() if self.rng.random() < 0.6 else self._read())

    async def _write(self) -> None:
        key, value = PREFIX + b"%d" % self.rng.randrange(2), b"%d" % self._sim.unique()
        self._kernel.note(self.name, "puts", key, value)
        try:
            revision = (await self.client.kv.put(key, value)).header.revision
        except WireError as error:
            if error.maybe_done and not isinstance(error, NoSpaceError):  # only stock applies those
                self._kernel.reach(UNKNOWN_WRITE)
            else:
                self._group.refused.add(value)
            raise
        written = [one.kv.value for one in events_in(self._model.events[revision : revision + 1])]
        self._check(written == [value], "lost write", f"{value} is not at revision {revision}")

    async def _read(self) -> None:
        committed = self._model.now.revision
        response = await self.client.kv.get(PREFIX, PREFIX_END)
        revision = response.header.revision
        self._check(revision >= committed, "stale read", f"at {revision}, after {committed}")
        keys = self._model.keys[revision]
        expected = [keys[key] for key in sorted(keys) if key.startswith(PREFIX)]
        self._check([*response.kvs] == expected, "wrong response", f"the keys at {revision}")

    async def _watch(self) -> None:
        while True:
            with self._failing():
                try:
                    await self._watch_from(self._watched)
                except CompactedError as error:
                    if isinstance(error, ClusterRestoredError):
                        raise
                    compacted = self._model.now.compacted
                    self._check(self._watched < compacted, "watch", "it is not compacted")
                    self._watched = compacted
            await asyncio.sleep(INTERVAL_S)

    async def _watch_from(self, start: int) -> None:
        rng = self.rng
        options = {"progress_notify": rng.random() < 0.5, "fragment": rng.random() < 0.5}
        async with self.client.watch(PREFIX, PREFIX_END, start_revision=start, **options) as watch:
            watch.on_resumed = lambda: self._kernel.reach(RESUMED_WATCH)
            async for response in watch:
                events = response.events
                last = events[-1].kv.mod_revision if events else response.header.revision
                expected = [
                    one.kv for one in events_in(self._model.events[self._watched : last + 1])
                ]
                is_right = [one.kv for one in events] == expected
                self._check(is_right, "watch", f"revisions {self._watched} to {last}: {events}")
                self._watched = max(self._watched, last + 1)
                if self._sim.is_eventful and rng.random() < 0.1:
                    await asyncio.sleep(rng.uniform(0, 3))
