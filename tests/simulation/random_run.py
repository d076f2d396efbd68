"""One random run. Most are faults, then a majority without any, then a healthy cluster.

Of eight seeds, one runs a `steady_load` instead, and the command gives one to `sweep`.
"""

import asyncio
from collections.abc import Collection
from contextlib import ExitStack, suppress
from math import inf
from pathlib import Path

from kvorum.mvcc.lost_rows import mark_lost_rows
from kvorum.proto import rpc_pb2 as rpc
from kvorum.server.server import EtcdServer
from tests.simulation import aiming, damage, steady_load
from tests.simulation.checks import chores, guards, leaks, space
from tests.simulation.clients import downgrades
from tests.simulation.clients.applications import Applications
from tests.simulation.clients.client import Client
from tests.simulation.clients.workload import Workload
from tests.simulation.cluster import Simulation
from tests.simulation.faults import LASTING_KINDS, Fault, draw_faults, inject, schedule
from tests.simulation.settings import draw_settings
from tests.simulation.world.kernel import Kernel
from tests.simulation.world.machine import Machine

KINDS = 8
"""The remainder of a seed by this decides its kind."""


def is_sweep(seed: int) -> bool:
    return seed % KINDS == 6


def is_steady(seed: int) -> bool:
    return seed % KINDS == 7


def plan(seed: int) -> tuple[float, list[Fault]]:
    """Return how long the faults of a seed go on, and their list."""
    rng = Kernel(seed).rng("faults")
    seconds = rng.choice((10, 10, 20, 20, 40))
    return seconds, [] if is_steady(seed) or is_sweep(seed) else draw_faults(rng, seconds)


def simulation_of(seed: int, root: Path | None = None) -> Simulation:
    draw = steady_load.draw if is_steady(seed) else draw_settings
    return Simulation(seed, draw(Kernel(seed).rng("settings")), root)


def run(sim: Simulation, skipped: Collection[int] = ()) -> None:
    """Run the seed of `sim`, without the faults whose numbers are `skipped`."""
    seconds, faults = plan(sim.kernel.seed)
    sim.kernel.note("settings", str(sim.settings))
    if is_steady(sim.kernel.seed):
        steady_load.SteadyLoad(sim).run()
        _check_rest(sim)
        return
    sim.audits.check_administration()
    workload = Workload(sim)
    if AIMED not in skipped:
        aiming.start(sim, workload, seconds)
    downgrades.start(sim, seconds)
    applications = Applications(sim)
    for fault in faults:
        if fault.number not in skipped:
            schedule(sim, fault, seconds)
    sim.run(seconds + 0.001)
    with suppress(damage.BeyondRepairError):
        if LASTING not in skipped and sim.kernel.rng("phases").random() < 0.35:
            _check_majority_commits(sim)
        _check_convergence(sim, workload, applications)


LASTING = -1
"""The number that stands for the minority's lasting faults."""
AIMED = -3
"""The same for the faults that `aiming` injects."""


def _check_majority_commits(sim: Simulation) -> None:
    rng = sim.kernel.rng("minority")
    broken: dict[Machine, ExitStack] = {}
    candidates = sim.members()
    rng.shuffle(candidates)
    if sim.leader in candidates and rng.random() < 0.5:
        candidates.insert(0, sim.leader)
    for number, victim in enumerate(dict.fromkeys(candidates), start=1_000):
        if _has_quorum(sim, [*broken, victim]):
            broken[victim] = inject(sim, Fault(number, rng.choice(LASTING_KINDS), 0, inf), victim)

    async def keep_quorum() -> None:
        while True:  # a membership change may still commit
            if not _has_quorum(sim, broken):
                broken.popitem()[1].close()
                sim.troubled_until_s = inf if broken else sim.kernel.now
            await asyncio.sleep(0.5)

    keeper = sim.spawn(keep_quorum())
    sim.kernel.note("phase", f"all but {[*broken]} must commit")
    for _ in range(2):
        sim.wait(_commit(sim, broken), "the majority commits")
        sim.run(rng.choice((1, 1, 6)))
    keeper.cancel()
    for fault in broken.values():
        fault.close()


def _has_quorum(sim: Simulation, broken: Collection[Machine]) -> bool:
    """Return whether the others are a majority in every configuration that one of them may use."""
    members, oracle = sim.members(), sim.oracle
    healthy = [
        one for one in members if one not in broken and one.has_joined and not one.is_damaged
    ]
    oldest = min(
        (one.server.state.applied.index if one.server else 0 for one in healthy), default=0
    )
    urls = {one.url for one in healthy}
    states = oracle.states[max(oldest, sim.settings.voters) :]
    return not broken or all(
        2 * sum(state.members[voter][0] in urls for voter in state.voters) > len(state.voters)
        for state in states
    )


async def _commit(sim: Simulation, broken: Collection[Machine] = ()) -> None:
    """Commit an entry that changes nothing, through any healthy member."""
    client = Client(sim, f"probe{sim.unique()}")
    client.timeout_s = 2
    while True:
        for member in sim.members():
            nothing = rpc.DeleteRangeRequest(key=b"k-%d" % sim.unique())
            if member not in broken and await client.attempt("KV/DeleteRange", nothing, member):
                return
        await asyncio.sleep(0.5)


async def _serve_everywhere(sim: Simulation) -> None:
    """Have each voter log in, write, read linearizably, and ask the leader for a renewal."""

    async def serve(member: Machine) -> None:
        client = Client(sim, f"probe{sim.unique()}")
        for method, request in (
            ("KV/DeleteRange", lambda: rpc.DeleteRangeRequest(key=b"k-%d" % sim.unique())),
            ("KV/Range", lambda: rpc.RangeRequest(key=b"k-")),
            ("Lease/LeaseKeepAlive", lambda: rpc.LeaseKeepAliveRequest(ID=sim.unique())),
        ):
            while sim.member_ids.get(member) in sim.oracle.model.now.voters:
                if await client.attempt(method, request(), member) is not None:
                    break
                await asyncio.sleep(0.2)

    await asyncio.gather(*map(serve, sim.members()))


def _check_convergence(sim: Simulation, workload: Workload, applications: Applications) -> None:
    sim.kernel.note("phase", "no more faults")
    sim.is_eventful = workload.is_running = False
    damage.check_healed(sim)
    sim.run_until(lambda: all(task.done() for task in workload.tasks), "the clients finish")
    sim.wait(_commit(sim), "the cluster commits")
    applications.finish()
    sim.wait(guards.call_as_stranger(sim.members()[0]), "another cluster is refused")
    sim.wait(_serve_everywhere(sim), "every voter serves")
    sim.run_until(lambda: not sim.oracle.model.now.leases, "all leases expire")
    sim.wait(aiming.miss_little(sim, workload), "a follower misses a write")
    revision = sim.oracle.model.now.revision
    sim.run_until(
        lambda: all(one.is_settled(revision) for one in workload.watchers),
        "the watchers get all events",
    )
    sim.run_until(lambda: downgrades.is_version_settled(sim), "the cluster version settles")
    if sim.kernel.rng("corrupt alarm").random() < 0.3:
        sim.wait(chores.write_during_corrupt_alarm(sim), "a CORRUPT alarm comes and goes")
    _check_rest(sim)


def _check_rest(sim: Simulation) -> None:
    """Once the clients are gone, all members have the same state, and hold nothing for them."""
    sim.end_clients()
    for member in sim.members():
        if not member.has_started:  # it was added in the workload's last second
            member.start()
    sim.run_until(lambda: chores.is_auto_compacted(sim), "auto-compaction catches up")
    space.check_recovery(sim)
    sim.run_until(lambda: not any(map(_is_defragmenting, sim.members())), "defragmentations end")
    sim.settle()
    for member in sim.members():
        sim.oracle.check_state(member.name, member.server)
    for member in sim.members():  # a row that is marked in error would be damage for good
        state = member.server.state
        lost_count = sum(mark_lost_rows(state.store.index, state.backend))
        sim.kernel.check(not lost_count, "lost rows", f"{member} lacks rows of its index".__str__)
    sim.wait(_compare_hashes(sim), "all members report their hash")
    leaks.check(sim)
    sim.settle()  # periodic work has gone on meanwhile
    chores.check_corruption_is_noticed(sim)


def _is_defragmenting(member: Machine) -> bool:
    return member.server is not None and member.server.maintenance.defragmenter.is_running


async def _compare_hashes(sim: Simulation) -> None:
    """Hash the keys and the whole database of each member, at a time when all are idle."""
    while True:
        index, servers = sim.oracle.index, [one.server for one in sim.members()]
        if all(_is_idle(server, index) for server in servers):
            hashes = [await one.call(_hashes(one.server)) for one in sim.members()]
            if sim.oracle.index == index:
                model, is_equal = sim.oracle.model, len({keys for keys, _ in hashes}) == 1
                if model.may_run_3_4:
                    # Members may differ in a tombstone, which counts only if no key is live.
                    is_equal |= not model.keys[-1]
                else:  # each version hashes other rows of the database
                    versions = [server.options.version for server in servers]
                    is_equal &= len(set(zip(versions, hashes, strict=True))) == len(set(versions))
                sim.kernel.check(is_equal, "unequal hashes", hashes.__str__)
                return
        await asyncio.sleep(0.1)


def _is_idle(server: EtcdServer | None, index: int) -> bool:
    state = server and server.state
    return state is not None and state.applied.index == index and not state.store.compactions


async def _hashes(server: EtcdServer) -> tuple[object, int]:
    return (await server.api.hash_kv(0))[:2], await server.api.hash_database()
