"""`Simulation`: a cluster of real members in one process, for scripts and for random runs."""

import asyncio
import gc
import itertools
import os
import re
import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from math import inf
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Self

from kvorum.config.config import Config
from kvorum.datadir import repair
from kvorum.mvcc import store
from kvorum.proto import rpc_pb2 as rpc
from kvorum.proto.raftpb import Message, MessageType
from kvorum.server import bootstrap
from kvorum.wal import Wal
from tests.simulation import damage, limits, situations
from tests.simulation.checks import bounds, guards, read_indexes, readiness, stalls
from tests.simulation.checks.audits import Audits
from tests.simulation.checks.durability import Disks
from tests.simulation.checks.leases import Leases
from tests.simulation.checks.links import Links, Outbox
from tests.simulation.checks.peers import Peers
from tests.simulation.checks.quorum import Configurations
from tests.simulation.checks.reconfigurations import DryRuns
from tests.simulation.checks.responses import Responses
from tests.simulation.checks.space import Space
from tests.simulation.clients.client import Call, Client
from tests.simulation.model.oracle import Oracle
from tests.simulation.settings import Settings
from tests.simulation.world import early_cuts, machine, meter, seams, timeline
from tests.simulation.world.kernel import Kernel, Process, Violation
from tests.simulation.world.loop import Loop
from tests.simulation.world.machine import Machine
from tests.simulation.world.network import Impairment, Network

RECOVERY_S = 90.0
"""The time that a cluster without faults gets for anything."""
LEARNERS_MAX = 1
REPLACED = {
    situations.situation(f"a snapshot replaces a database {which}"): is_running
    for which, is_running in {
        "that is being compacted": lambda state: state.store.compactions,
        "that is being defragmented": lambda state: state.backend._rewrite,
        "that is being read": lambda state: state.store.pins,
        "with uncommitted changes": lambda state: len(state.backend._pending),
    }.items()
}


@contextmanager
def scratch_directory(parent: Path | None = None) -> Iterator[Path]:
    """Create a temporary directory, in memory if possible."""
    memory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    path = Path(tempfile.mkdtemp(prefix="kvorum-simulation-", dir=parent or memory)).resolve()
    try:
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)


class Simulation:
    """Use it as a context manager, outside of any event loop. A failed check raises `Violation`.

    Attributes:
        troubled_until_s: the end of the last fault.
        is_eventful: clients may be slow, and go back in history.
    """

    def __init__(
        self, seed: int, settings: Settings | None = None, root: Path | None = None
    ) -> None:
        self._root = root
        self.settings = settings = settings or Settings()
        self.options = {"bcrypt_cost": 4, "max_learners": LEARNERS_MAX} | settings.options
        self.newest_version = self.options.get("emulated_version", Config().version.short)
        self.kernel = Kernel(seed)
        self.network = Network(self.kernel, settings, self._note_event)
        self.peers = Peers(self)
        self.is_powered = True
        """It is also the host of the clients."""
        self.config = Config(**self.options)
        self.oracle = Oracle(self.kernel, settings, Leases(self), self.config)
        self.responses = Responses(self)
        self.audits = Audits(self)
        self.disks = Disks(self)
        self.machines: list[Machine] = []
        self.client_hosts: list[Any] = [self]
        self.member_ids: dict[Machine, int] = {}
        self.configurations = Configurations()
        self.reported_room_s: dict[int, float] = {}
        """When each member last reported a size at which NOSPACE may be disarmed."""
        self.victims: dict[int, Machine] = {}
        """By the number of a random fault."""
        self.graveyard: list[object] = []
        """What killed processes have left. It must not be finalized while others run."""
        self.troubled_until_s = self.elected_s = 0.0
        self.is_eventful = True
        self.on_event: list[Callable[[Machine, float], object]] = []
        """Called when a member logs or sends a message, with its rarity: 1/N the Nth time."""
        self._events: Counter[str] = Counter()
        self.on_call: list[Callable[[Call], object]] = []
        self.on_situation: list[Callable[[str, Machine], object]] = [situations.Pairs(self).note]
        self.kernel.on_reach = self._note_situation
        self.client = Client(self, "script")
        self.unique = itertools.count(1).__next__
        self._spawned: dict[asyncio.Task[Any], None] = {}
        self._patches = seams.Patches()

    def __repr__(self) -> str:
        return "clients"

    def __enter__(self) -> Self:
        with self._patches as patches:
            self.directory = patches.enter_context(scratch_directory(self._root))
            self._install(patches)
            patches.callback(self._end_processes)
            clients = Process(self.kernel, "clients")
            clients.host = self
            self._loop = Loop(clients.spawn(lambda: self._loop.run_until_complete(_forever())))
            for _ in range(self.settings.voters):
                self.add_machine(joins=False)
            for one in self.machines:
                one.start()
            self._patches = patches.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._patches.close()

    def _install(self, patches: seams.Patches) -> None:
        if gc.isenabled():  # it would run finalizers at times that the seed does not decide
            gc.disable()
            patches.callback(gc.enable)
        meter.forget_earlier_runs(patches)
        if self.settings.step_s:
            meter.install(patches)
        self.disks.install(patches)
        seams.install(patches, self.kernel, self.network)
        machine.install(patches, self.kernel, self._observe)
        self.oracle.leases.install(patches)
        self.peers.install(patches)
        guards.install(patches, self.kernel)
        stalls.install(patches, self.kernel)
        readiness.install(patches, self.kernel)
        damage.install(patches, self)
        Links(self)
        for path, value in self.settings.constants.items():
            limits.shrink(patches, path, value)
        patches.set(store, "FIRST_REVISION", self.settings.first_revision)
        if self.settings.cuts_early:
            early_cuts.install(patches, self.kernel)
        size = self.settings.segment_bytes
        create, reopen = (partial(one, segment_bytes=size) for one in (Wal.create, Wal.open))
        for module in (bootstrap, repair):
            patches.set(module, "Wal", SimpleNamespace(create=create, open=reopen))

    def _end_processes(self) -> None:
        """Run what killed processes left unfinished now, while the seams make it fail."""
        for process in self.kernel.processes:
            process.kill()
        with seams.Patches() as patches:
            patches.set(sys, "unraisablehook", lambda _: None)
            for process in self.kernel.processes:
                for thread in list(process.threads):
                    asyncio._set_running_loop(thread.loop)  # for the tasks that it may start
                    thread.unwind()
                    asyncio._set_running_loop(None)
                while process.tasks:  # a `finally` block may start another
                    task, _ = process.tasks.popitem()
                    self.graveyard.append(task)
                    asyncio._set_running_loop(task.get_loop())
                    _close(task.get_coro())
                    asyncio._set_running_loop(None)
        for one in self.machines:
            one.disk.close()

    def on_uncaught(self, error: BaseException) -> None:
        """Fail on an error in a client."""
        self.kernel.fail(error)

    def note_log(self, member: Machine, message: str) -> None:
        self.disks.of[member].on_log(message)
        # A member that starts logs the changes of the membership that it replays.
        if message in situations.LOGGED and (member.is_serving or "member" not in message):
            self.kernel.reach(situations.LOGGED[message], member)
        else:
            self._note_event(member, re.sub(r"\w*\d\w*", "", message))

    def _note_situation(self, name: str, member: Machine | None) -> None:
        if member is not None:
            self._note_event(member, name)
            for callback in self.on_situation:
                callback(name, member)

    def _note_event(self, member: Machine, kind: str) -> None:
        self._events[kind] += 1
        for callback in tuple(self.on_event):
            callback(member, 1 / self._events[kind])

    def _observe(self, observed: Machine) -> None:
        server, name, oracle = observed.server, observed.name, self.oracle
        node, durability = server.node, self.disks.of[observed]
        apply, restore, role_changed = node._apply, node._restore, node._role_changed

        def checked_apply(batch: list[Any]) -> None:
            with self.kernel.unmetered():
                oracle.applying(name, batch)
            apply(batch)
            durability.check_voters()
            self.configurations.note(observed)
            with self.kernel.unmetered(), damage.excused(observed):
                oracle.check_applied(name, server)
                if not observed.is_damaged:
                    self.audits.on_applied(name, server.state)
                if observed.is_serving:
                    oracle.check_term(name, server)

        def checked_restore(snapshot: Any) -> None:
            compactions, revision = [*server.state.store.compactions], server.state.store.revision
            for work, is_running in REPLACED.items():
                if is_running(server.state):
                    self.kernel.reach(work)
            restore(snapshot)
            are_over = all(one.done for one in compactions)
            self.kernel.check(are_over, "leak", lambda: f"{name} never ends a compaction")
            self.configurations.note(observed)
            with self.kernel.unmetered():
                oracle.check_state(name, server)
                self.audits.on_restored(name, server.state, revision)

        def noted_role() -> None:
            self.elected_s = self.kernel.now
            is_elected = node.is_leader() and node.raw.term not in oracle.elected_s
            if is_elected:
                oracle.elected_s[node.raw.term] = self.kernel.now
            role_changed()
            oracle.leases.on_role(observed, is_elected=is_elected)

        node._apply, node._restore, node._role_changed = checked_apply, checked_restore, noted_role
        self.member_ids[observed] = server.member_id
        observed.started_index = server.state.applied.index
        self.configurations.note(observed)
        with damage.excused(observed):
            oracle.check_state(name, server)
        hub = server.state.hub
        hub.limits = replace(hub.limits, fragment_bytes_max=self.settings.fragment_bytes)
        self.audits.observe(observed)
        bounds.MemberBounds(self, observed)
        read_indexes.observe(name, node, self.disks.history)
        Space(self, observed)
        DryRuns(self, observed)
        observed.stalls = stalls.Stalls(observed)
        durability.observe()
        observed.readiness = readiness.Readiness(self, observed)

        def check_sent(message: Message) -> None:
            durability.check_sent(message)
            observed.readiness.check_sent(message)
            if message.type == MessageType.PROP:
                oracle.leases.check_forwarded(name, message.entries)

        observed.on_send = check_sent
        observed.outbox = Outbox(self, observed)

    # The cluster.

    def add_machine(self, *, joins: bool = True) -> Machine:
        added = Machine(self, len(self.machines) + 1, joins=joins)
        self.machines.append(added)
        self.disks.add(added)
        self.network.connect(added)
        return added

    def members(self) -> list[Machine]:
        """Return the machines in the committed membership."""
        return [self.network.machines[url] for url, _ in self.oracle.model.now.members.values()]

    def id_of(self, member: Machine) -> int:
        members = self.oracle.model.now.members
        return next(member_id for member_id, (url, _) in members.items() if url in member.urls)

    @property
    def leader(self) -> Machine | None:
        """The running member that leads the highest term."""
        leaders = (one for one in self.machines if one.is_leader)
        return max(leaders, key=lambda one: one.server.node.raw.term, default=None)

    @property
    def followers(self) -> list[Machine]:
        return [one for one in self.members() if one is not self.leader]

    # Time.

    def run(self, seconds: float) -> None:
        self.kernel.run(seconds)

    def run_until(self, condition: Any, goal: str, seconds: float = RECOVERY_S) -> None:
        end_s = self.kernel.now + seconds
        while not condition():
            if self.kernel.now >= end_s:
                self.fail_liveness(f"not within {seconds:g} s: {goal}")
            self.run(0.05)

    def fail_liveness(self, detail: str) -> None:
        damage.check_repairable(self)
        lines = [
            detail,
            *timeline.unfinished_tasks(self.kernel),
            *timeline.last_errors(self.kernel),
        ]
        self.kernel.fail(Violation("liveness", "\n    ".join(lines)))

    def spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run a client's coroutine in the background."""
        task = self._loop.create_task(work)
        self._spawned[task] = None
        task.add_done_callback(self._spawned.pop)
        task.add_done_callback(lambda _: task.cancelled() or task.result())
        return task

    def end_clients(self) -> None:
        """Cancel what `spawn` has started."""
        for task in self._spawned:
            self._loop.call_soon(task.cancel)
        self.run_until(lambda: not self._spawned, "the clients end")

    def wait(self, work: Coroutine[Any, Any, Any], goal: str = "a response") -> Any:
        """Run a client's coroutine to its result."""
        task = self._loop.create_task(work)
        if not self.kernel.run(RECOVERY_S, task.done):
            self.fail_liveness(f"not within {RECOVERY_S:g} s: {goal}")
        return task.result()

    def settle(self) -> None:
        """Run until every member that is not held down serves, and has applied everything."""

        def is_settled() -> bool:
            return self.leader is not None and all(
                one.is_staying and one.server.state.applied.index == self.oracle.index
                for one in self.members() or self.machines
                if not one.holds
            )

        self.run_until(is_settled, "all members catch up")

    # Faults for scripts. `faults` has the random ones.

    def crash(self, victim: Machine, *, power_loss: bool = True) -> None:
        """Keep a member down until `restart`."""
        self.kernel.note("fault", f"{victim} {'loses power' if power_loss else 'is killed'}")
        self.troubled_until_s = inf
        victim.holds += 1
        victim.kill(power_loss=power_loss)

    def restart(self, victim: Machine) -> None:
        victim.holds -= 1
        victim.start()

    def cut(self, senders: Iterable[Machine], receivers: Iterable[Machine]) -> None:
        """Drop all traffic in one direction, until `heal`."""
        self.troubled_until_s = inf
        self.network.impairments.append(Impairment([*senders], [*receivers], loss=1))

    def isolate(self, victim: Machine) -> None:
        self.cut([victim], self.machines)
        self.cut(self.machines, [victim])

    def heal(self) -> None:
        self.network.impairments.clear()

    # Requests for scripts. They go to the leader, unless a member is given.

    def call(self, method: str, request: Any, at: Machine | None = None) -> Any:
        if at is None:
            self.run_until(lambda: self.leader and self.leader.is_serving, "a leader")
        return self.wait(self.client.call(method, request, at or self.leader))

    def put(self, key: bytes, lease: int = 0, at: Machine | None = None) -> bytes:
        """Write a new value, and return it."""
        value = b"%d" % self.unique()
        self.call("KV/Put", rpc.PutRequest(key=key, value=value, lease=lease), at)
        return value

    def get(self, key: bytes, at: Machine | None = None) -> bytes | None:
        kvs = self.call("KV/Range", rpc.RangeRequest(key=key), at).kvs
        return kvs[0].value if kvs else None

    def grant(self, ttl_s: int, keys: Iterable[bytes] = ()) -> int:
        lease = self.call("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=self.unique(), TTL=ttl_s)).ID
        for key in keys:
            self.put(key, lease)
        return lease


async def _forever() -> None:
    await asyncio.Event().wait()


def _close(coroutine: Any) -> None:
    for _ in range(100):  # a `finally` block may await
        with suppress(BaseException):
            coroutine.close()
            return
