"""Aims an election, a partition or a power loss at a member that is in one of the `situations`."""

from __future__ import annotations

from collections import Counter

from tests.simulation.cluster import Simulation
from tests.simulation.faults import Fault, inject
from tests.simulation.machine import Machine
from tests.simulation.situations import DECLARED

KINDS = ("transfer", "isolate", "power_loss")
FIRST_NUMBER = 2_000
FAULTS_MAX = 12
"""With more, the cluster would be too busy recovering to get into the situations."""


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
