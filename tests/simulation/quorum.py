"""Checks that a leader has heard from a quorum before it relies on being the leader."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.simulation.client import Call
    from tests.simulation.cluster import Simulation
    from tests.simulation.machine import Machine


def has_heard(sim: Simulation, member: Machine, since_s: float) -> bool:
    """Return whether a member has messages that a quorum has sent since a time.

    Without them, only luck keeps another leader from contradicting it.
    """
    heard = sum(sent_s >= since_s for sent_s in member.heard_s.values())
    return 1 + heard > sim.oracle.fewest_voters / 2


def check_linearizable(sim: Simulation, call: Call) -> None:
    """Check a call that has been answered as a linearizable read."""
    is_confirmed = any(has_heard(sim, one, call.sent_s) for one in sim.machines)
    sim.kernel.check(is_confirmed, "unconfirmed read", lambda: f"by {call.machine}")
