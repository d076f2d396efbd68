"""Aims an election, a partition, a power loss or SIGTERM at a member in one of the `situations`.

It also cuts off a follower just before a rare change, which then reaches it in a snapshot.
"""

from __future__ import annotations

from collections import Counter

from tests.simulation.clients.client import Call
from tests.simulation.cluster import Simulation
from tests.simulation.faults import Fault, inject
from tests.simulation.model import answers
from tests.simulation.situations import DECLARED
from tests.simulation.world.machine import Machine

KINDS = (*("transfer", "isolate", "power_loss") * 2, "terminate")
FIRST_NUMBER = 2_000
FAULTS_MAX = 12
"""With more, the cluster would be too busy recovering to get into the situations."""
MISSED_FIRST_NUMBER = 2_500
MISSED_MAX = 4
HELD_S = 3.0
SNAPSHOT_COUNT_MAX = 20
"""With a higher `--snapshot-count`, a follower catches up from the log."""


def start(sim: Simulation, end_s: float) -> None:
    """Pick some situations, and hit them until `end_s`."""
    kernel, rng = sim.kernel, sim.kernel.rng("aim")
    share = rng.choice((0, 0.1, 0.3, 0.6))
    targets = {name for name in sorted(DECLARED) if DECLARED[name] and rng.random() < share}
    hits: Counter[str] = Counter()

    def on_situation(name: str, member: Machine) -> None:
        if (
            name not in targets
            or hits.total() >= FAULTS_MAX
            or rng.random() > 0.5 ** (hits[name] + 0.5)
        ):
            return
        scale_s = rng.choice((0, sim.settings.disk_latency_s, sim.settings.network_latency_s))
        delay_s = 3 * scale_s * rng.random()
        duration_s = min(rng.choice((0.3, 1.5, 4)), end_s - kernel.now - delay_s)
        if duration_s > 0 and sim.oracle.index > sim.settings.voters:
            hits[name] += 1
            fault = Fault(FIRST_NUMBER + hits.total(), rng.choice(KINDS), 0, duration_s)
            kernel.after(delay_s, inject, sim, fault, member)

    sim.on_situation.append(on_situation)
    if sim.config.snapshot_count <= SNAPSHOT_COUNT_MAX:
        _hide_changes(sim, end_s)
        if rng.random() < 0.3:
            kernel.after(rng.uniform(2, end_s - HELD_S), _hold_compaction, sim)


def _hold_compaction(sim: Simulation) -> None:
    """Most random faults are too short for a follower to need a snapshot meanwhile."""
    if sim.followers:
        inject(sim, Fault(FIRST_NUMBER, "held_compaction", 0, HELD_S), sim.followers[0])


def _hide_changes(sim: Simulation, end_s: float) -> None:
    rng = sim.kernel.rng("missed changes")
    hits: Counter[str] = Counter()
    others_chance = rng.choice((0, 0.1))

    def on_call(call: Call) -> None:
        chance = _chance_to_hide(sim, call, others_chance) / (1 + hits[call.method])
        is_allowed = hits.total() < MISSED_MAX or call.method == "Cluster/MemberRemove"
        if not (chance and is_allowed and rng.random() < chance):
            return
        changed = getattr(call.request, "ID", None)
        followers = [
            one
            for one in sim.followers
            if one.is_serving and one is not call.machine and sim.member_ids[one] != changed
        ]
        duration_s = min(rng.choice((1.5, 4)), end_s - sim.kernel.now)
        if duration_s > 0 and followers:
            hits[call.method] += 1
            fault = Fault(MISSED_FIRST_NUMBER + hits.total(), "isolate", 0, duration_s)
            sim.kernel.after(0, inject, sim, fault, rng.choice(followers))

    sim.on_call.append(on_call)


def _chance_to_hide(sim: Simulation, call: Call, others_chance: float) -> float:
    """Changes of members are the rarest."""
    name = call.method.partition("/")[2]
    if chance := {"MemberRemove": 1.0, "MemberUpdate": 0.4, "MemberPromote": 0.3}.get(name):
        return chance * (call.request.ID in sim.oracle.model.now.members)
    is_rare = (answers.entry_kind(call) or "").startswith(("auth", "alarm", "compaction"))
    return others_chance * (is_rare or name in {"MemberAdd", "Downgrade"})
