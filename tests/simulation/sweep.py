"""Runs one operation again and again, and cuts the power before or after each fsync in turn.

After each cut the member restarts, the cluster settles, and every check of a random run must hold.
A seed draws the operation, the settings, and what each power loss leaves. Some seeds kill the
member or fail the fsync instead: it then starts on files that are newer than its disk.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from math import inf
from pathlib import Path
from random import Random
from typing import Any

from kvorum.datadir.repair import MARKER
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation import damage
from tests.simulation.checks.durability import SNAP
from tests.simulation.cluster import Simulation
from tests.simulation.disk_faults import tears_wal
from tests.simulation.settings import Settings
from tests.simulation.world.kernel import Violation
from tests.simulation.world.machine import Machine

OPERATIONS = (
    *("bootstrap", "join", "put", "cut", "snapshot", "receive", "defragment", "compact"),
    *("save_index", "reconfigure", "restart_torn", "shut_down", "repair"),
)
FAULTS = ("power loss", "power loss", "power loss", "kill", "failed fsync")
CUTS_MAX = 16
"""Of a longer operation, a seed takes every second or third step, and other seeds the rest."""
SEGMENT_BYTES, VALUE_BYTES = 2_000, 600
_SAVER = "server.maintenance.index_saver"


def run(
    seed: int,
    root: Path | None = None,
    operation: str | None = None,
    fault: str | None = None,
    cuts_max: float = CUTS_MAX,
) -> Counter[str]:
    """Sweep an operation, and return the situations that it has reached.

    Raises:
        Violation: a check has failed. Its `kernel` has the timeline.
    """
    rng = Random(f"{seed}/sweep")
    operation = operation or OPERATIONS[seed % len(OPERATIONS)]
    settings, reached = _draw_settings(rng, operation), Counter()
    fault = fault or rng.choice(FAULTS)

    @contextmanager
    def simulation() -> Iterator[Simulation]:
        with Simulation(rng.getrandbits(32), settings, root) as sim:
            sim.kernel.note("settings", f"a sweep of {operation}: {settings}")
            try:
                yield sim
            except Violation as violation:
                violation.kernel = sim.kernel
                raise
            reached.update(sim.kernel.reached)

    def cuts(count: int) -> range:
        stride = max(1, -int(-count // cuts_max))
        return range(1 + rng.randrange(stride), count + 1, stride)

    with simulation() as sim:
        count = _Trial(sim, rng, inf, fault).run(operation)
        for step in cuts(count) if operation != "bootstrap" else ():
            _Trial(sim, rng, step, fault).run(operation)
    for step in cuts(count) if operation == "bootstrap" else ():
        with simulation() as sim:
            _Trial(sim, rng, step, fault).run(operation)
    return reached


def _draw_settings(rng: Random, operation: str) -> Settings:
    takes_snapshots = operation in {"snapshot", "receive", "repair"} or rng.random() < 0.3
    options = {
        "snapshot_count": rng.choice((1, 3)) if takes_snapshots else 1_000,
        "snapshot_catchup_entries": 1,
        "max_wals": 1,
        "max_snapshots": rng.choice((1, 1, 2)),
        "backend_batch_interval_s": rng.choice((0.02, 0.1)),
        "backend_batch_limit": rng.choice((2, 10_000)),
        "compaction_batch_limit": rng.choice((2, 1_000)),
        "strict_reconfig_check": False,
        "emulated_version": rng.choice(("3.5", "3.6")),
    }
    constants: dict[str, Any] = {
        "wal.torn_write.SECTOR_BYTES": rng.choice((64, 64, 512)),
        "server.replication.retention.RELEASE_DELAY_S": 0.5,
        "peer.prober.INTERVAL_S": 30.0,
    }
    if operation == "save_index" or rng.random() < 0.3:
        constants |= {f"{_SAVER}.ROWS_MIN": 1, f"{_SAVER}.PAUSE_S_MIN": 0.1}
    settings = Settings(options=options, constants=constants, segment_bytes=SEGMENT_BYTES)
    voters = 3 if operation in {"receive", "repair"} else rng.choice((1, 3))
    return replace(settings, voters=voters, disk_latency_s=rng.choice((0.0001, 0.002, 0.02)))


class _Trial:
    """One run of an operation, with a power loss at one step of the victim's disk."""

    def __init__(self, sim: Simulation, rng: Random, step: float, fault: str) -> None:
        self._sim, self._rng, self._step, self._fault = sim, rng, step, fault
        self._victim = sim.machines[0]
        self._count = 0
        self._is_cut = False

    def run(self, operation: str) -> int:
        """Return the number of steps that the operation has taken."""
        sim = self._sim
        sim.kernel.note("phase", f"{operation}, with a {self._fault} at step {self._step}")
        if operation != "bootstrap":
            sim.settle()
            may_lead = operation != "receive" and self._rng.random() < 0.3
            self._victim = (
                sim.leader if may_lead else self._rng.choice(sim.followers or [sim.leader])
            )
        getattr(self, f"_{operation}")()
        self._disarm()
        sim.run(0.001)
        if self._victim.holds:
            sim.restart(self._victim)
        elif self._is_cut:
            sim.run(0.5)  # until it notices the failed fsync
        damage.check_healed(sim)
        self._settle()
        while learners := sim.oracle.model.now.members.keys() - sim.oracle.model.now.voters:
            self._remove(min(learners))
        return self._count

    def _settle(self) -> None:
        sim = self._sim
        sim.settle()
        while not self._call("KV/Put", self._request(1), sim.leader):
            sim.settle()
        sim.settle()
        for member in sim.members():
            if member.server is not None:
                sim.oracle.check_state(member.name, member.server)

    # The power loss.

    def _arm(self) -> None:
        self._victim.disk.watchers.append(self._on_step)

    def _disarm(self) -> None:
        self._victim.disk.watchers.remove(self._on_step)

    def _on_step(self, action: str, name: str) -> None:
        self._count += action in {"fsync", "fsynced"}
        if self._count >= self._step and not self._is_cut:
            self._is_cut = True
            self._hit(action, name, self._fault)

    def _hit(self, action: str, name: str, fault: str) -> None:
        kernel, disk = self._sim.kernel, self._victim.disk
        kernel.note("fault", f"{self._victim} is at {action} {name}")
        if fault == "failed fsync" and action == "fsync":
            disk.error_rate, self._sim.troubled_until_s = 1, inf
            kernel.after(0, setattr, disk, "error_rate", 0)
        else:
            kernel.after(
                0, partial(self._sim.crash, self._victim, power_loss=fault == "power loss")
            )
            kernel.thread.sleep(1e-6)

    # Requests. The power loss ends any wait.

    def _until(self, condition: Callable[[], object], goal: str) -> None:
        self._sim.run_until(lambda: self._is_cut or condition(), goal)

    def _call(self, method: str, request: Any, at: Machine | None = None) -> Any:
        return self._sim.wait(self._sim.client.attempt(method, request, at or self._victim))

    def _request(self, size: int) -> rpc.PutRequest:
        value = (b"%d" % self._sim.unique()).ljust(size, self._rng.choice((b"v", b"\0")))
        return rpc.PutRequest(key=b"k%d" % self._rng.randrange(3), value=value)

    def _write_until(self, condition: Callable[[], object], at: Machine | None = None) -> None:
        for _ in range(200):
            if self._is_cut or condition():
                return
            self._call("KV/Put", self._request(VALUE_BYTES), at)
            self._sim.run(0.05)
        self._sim.fail_liveness("200 writes do not lead to the operation")

    def _add(self) -> Machine:
        sim = self._sim
        added = sim.add_machine()
        added.holds = 1
        request = rpc.MemberAddRequest(peerURLs=[added.url], isLearner=True)
        self._call("Cluster/MemberAdd", request)
        return added

    def _remove(self, member_id: int) -> None:
        sim = self._sim
        sim.crash(sim.network.machines[sim.oracle.model.now.members[member_id][0]])
        self._call("Cluster/MemberRemove", rpc.MemberRemoveRequest(ID=member_id), sim.leader)

    def _rest(self) -> None:
        """Let the backend commit."""
        end_s = self._sim.kernel.now + 0.2
        self._until(lambda: self._sim.kernel.now >= end_s, "time passes")

    # The operations.

    def _bootstrap(self) -> None:
        self._arm()
        self._until(lambda: self._victim.is_serving, "the first start")

    def _join(self) -> None:
        added = self._add()
        self._sim.run_until(lambda: added in self._sim.members(), "the member is added")
        self._sim.settle()
        self._victim = added
        self._arm()
        self._sim.restart(added)
        self._until(lambda: added.is_serving, "the member joins")

    def _put(self) -> None:
        self._arm()
        self._call("KV/Put", self._request(self._rng.choice((1, VALUE_BYTES))))
        self._rest()

    def _cut(self) -> None:
        wal = self._sim.disks.of[self._victim].wal
        self._write_until(lambda: wal.offset > SEGMENT_BYTES - VALUE_BYTES - 100)
        sequence = wal.sequence
        self._arm()
        self._write_until(lambda: wal.sequence > sequence)

    def _snapshot(self) -> None:
        wal = self._sim.disks.of[self._victim].wal
        sequence = wal.sequence
        self._write_until(lambda: wal.sequence > sequence)  # so that there is one to purge
        count = len(wal.snapshots)
        self._arm()
        self._write_until(lambda: len(wal.snapshots) > count)
        self._rest()

    def _receive(self) -> None:
        sim, victim, leader = self._sim, self._victim, self._sim.leader
        sim.run_until(lambda: not leader.server._retention._holds, "earlier transfers end")
        sim.crash(victim)
        log, index = leader.server.node.raw.raft.log, sim.oracle.index
        self._write_until(lambda: log.first_index() > index + 2, leader)
        index = sim.oracle.index
        sim.restart(victim)
        sim.run_until(lambda: victim.server is not None, "the member opens its files")
        self._arm()

        async def write() -> None:  # entries follow the snapshot at once
            while True:
                await sim.client.attempt("KV/Put", self._request(100), leader)
                await asyncio.sleep(0.1)

        writer = sim.spawn(write())
        self._until(lambda: victim.server.state.applied.index >= index, "the member catches up")
        writer.cancel()

    def _repair(self) -> None:
        """The member runs, or has missed writes: then its WAL lacks the copy's last entry."""
        sim, victim = self._sim, self._victim
        (damage.database_of(victim).parent / MARKER).unlink(missing_ok=True)
        self._call("KV/Put", self._request(VALUE_BYTES))
        self._rest()
        if is_behind := self._rng.random() < 0.6:
            sim.crash(victim)
            self._settle()
        damage.hit(sim, victim, self._rng, "a page of garbage")
        self._arm()
        sim.restart(victim) if is_behind else damage.scrub(victim)
        self._until(lambda: damage.is_healed(victim), "the repair")

    def _defragment(self) -> None:
        self._arm()
        self._sim.spawn(self._sim.client.attempt("KV/Put", self._request(1), self._victim))
        self._call("Maintenance/Defragment", rpc.DefragmentRequest())

    def _compact(self) -> None:
        for _ in range(3):
            self._call("KV/Put", self._request(1))
        self._arm()
        revision = self._sim.oracle.model.now.revision
        self._call("KV/Compact", rpc.CompactionRequest(revision=revision, physical=True))

    def _save_index(self) -> None:
        disk = self._victim.disk
        saved = disk.listings(SNAP)[0].get("db.keys")
        self._compact()  # it makes a save due
        self._until(lambda: disk.listings(SNAP)[0].get("db.keys") is not saved, "a saved index")
        self._rest()

    def _reconfigure(self) -> None:
        self._arm()
        added = self._add()
        if not self._is_cut and added in self._sim.members():
            self._remove(self._sim.id_of(added))
        self._rest()

    def _restart_torn(self) -> None:
        sim, victim = self._sim, self._victim

        def tear(action: str, name: str) -> None:
            if tears_wal(victim, action, name):
                victim.disk.watchers.remove(tear)
                self._hit(action, name, "power loss")

        victim.disk.watchers.append(tear)
        self._write_until(lambda: victim.holds)
        self._arm()
        sim.restart(victim)
        self._until(lambda: victim.server is not None, "the member opens its files")

    def _shut_down(self) -> None:
        victim = self._victim
        self._call("KV/Put", self._request(1))
        self._arm()
        victim.terminate()
        self._until(lambda: victim.process is None, "the member exits")
        if not self._is_cut:
            victim.start()
