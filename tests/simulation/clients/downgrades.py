"""An operator who downgrades a cluster by one minor version, may cancel, and upgrades it again."""

import asyncio

from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.clients.client import Client
from tests.simulation.cluster import Simulation
from tests.simulation.faults import Fault, inject
from tests.simulation.model.model import minor_of

SHARE = 0.25
"""Of the seeds."""
Action = rpc.DowngradeRequest


def start(sim: Simulation, end_s: float) -> None:
    """In some seeds, change versions until `end_s`."""
    client = Client(sim, "down")
    if client.rng.random() < SHARE:
        sim.spawn(_request(client, end_s))
        sim.spawn(_replace_members(sim, end_s))


async def _request(client: Client, end_s: float) -> None:
    sim, rng = client.sim, client.rng
    lower, cancels = f"3.{minor_of(sim.newest_version) - 1}", rng.choice((0, 0.3, 1))
    while sim.kernel.now < end_s:
        (action,) = rng.choices((Action.VALIDATE, Action.ENABLE, Action.CANCEL), (1, 1, cancels))
        version = rng.choice((lower, lower, f"{lower}.0", "3.9", "three"))
        await client.attempt("Maintenance/Downgrade", Action(action=action, version=version))
        await asyncio.sleep(rng.expovariate(1))


async def _replace_members(sim: Simulation, end_s: float) -> None:
    """Restart one member at a time: at the target of a downgrade, or else at the newest version."""
    rng = sim.kernel.rng("versions")
    upgrades = rng.random() < 0.5
    while sim.kernel.now < end_s:
        for member in sim.members():
            if member.is_serving and sim.kernel.now < end_s:
                target = sim.oracle.states[member.server.state.applied.index].downgrade_target
                other = sim.newest_version if upgrades else member.version
                if member.version != (wanted := f"3.{target}" if target else other):
                    member.version = wanted
                    inject(sim, Fault(2_000 + sim.unique(), "terminate", 0, 0.1), member)
                    await asyncio.sleep(rng.uniform(1, 3))
        await asyncio.sleep(0.5)


def is_version_settled(sim: Simulation) -> bool:
    """Return whether the leader has nothing left to do about the members' versions."""
    now, minors = sim.oracle.model.now, {minor_of(one.version) for one in sim.members()}
    if not now.downgrade_target:
        return (now.version or 0) >= min(minors)  # a cancel may leave a member below it
    if minors != {now.downgrade_target}:
        return now.version == max(now.downgrade_target, 5)  # 3.5 is lowered last
    return now.version == now.downgrade_target and not sim.options["downgrade_check_time_s"]
