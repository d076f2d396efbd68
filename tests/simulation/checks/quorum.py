"""Checks that a leader has heard from a quorum before it relies on being the leader."""

lazy from tests.simulation.clients.client import Call
lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine


class Configurations:
    """The voters that each member has used, since Raft counts by the applied configuration."""

    def __init__(self) -> None:
        self._used: dict[Machine, list[tuple[float, frozenset[int]]]] = {}

    def note(self, member: Machine) -> None:
        """Call it whenever the member's configuration may have changed."""
        voters = frozenset(member.server.node.raw.raft.tracker.config.voters)
        used = self._used.setdefault(member, [])
        if not used or used[-1][1] != voters:
            used.append((member.kernel.now, voters))

    def since(self, member: Machine, time_s: float) -> list[frozenset[int]]:
        found = []
        for start_s, voters in reversed(self._used.get(member, ())):
            found.append(voters)
            if start_s < time_s:
                break
        return found


def has_heard(sim: Simulation, member: Machine, since_s: float) -> bool:
    """Return whether a member has, as a leader, got messages that a quorum has sent since a time.

    Without them, only luck keeps another leader from contradicting it.
    """
    senders = member, *(one for one, sent_s in member.heard_s.items() if sent_s >= since_s)
    heard = {sim.member_ids.get(one) for one in senders}
    used = sim.configurations.since(member, since_s)
    return any(2 * len(voters & heard) > len(voters) for voters in used)


def check_linearizable(sim: Simulation, call: Call) -> None:
    """Check a call that has been answered as a linearizable read."""
    is_confirmed = any(has_heard(sim, one, call.sent_s) for one in sim.machines)
    sim.kernel.check(is_confirmed, "unconfirmed read", lambda: f"by {call.machine}")
