"""Names the rare states that a search has to reach, and counts them.

The module that notices a state declares it, and reports each occurrence to `Kernel.reach`. Those
that a member logs are declared here.
"""

from collections import Counter
from collections.abc import Iterator

lazy from tests.simulation.cluster import Simulation
lazy from tests.simulation.world.machine import Machine

DECLARED: dict[str, bool] = {}
"""Each situation, and whether it has pairs."""
PARTNERS = ("election", "partition", "power loss")
PAIR_S = 0.25
"""How long after a situation its partner may come."""


def situation(name: str, *, pairs: bool = False) -> str:
    """Declare a situation.

    Args:
        name: what happens.
        pairs: it lasts for a moment, in which an election, a partition and a power loss must
            each occur too.
    """
    DECLARED[name] = pairs
    return name


LOGGED = {
    message: situation(name, pairs=pairs)
    for message, name, pairs in (
        ("sending database snapshot", "a leader sends a snapshot", True),
        ("received and saved database snapshot", "a follower has received a snapshot", True),
        ("failed to send database snapshot", "a snapshot transfer fails", False),
        ("sending database snapshot to client", "a member sends a backup", True),
        ("compact tree index", "a compaction starts", True),
        ("defragmenting", "a defragmentation starts", True),
        ("added member", "a member is added", True),
        ("promote member", "a learner is promoted", True),
        ("removed member", "a member is removed", True),
        ("leadership transfer starting", "a leadership transfer starts", True),
        ("enabled authentication", "auth is enabled", True),
        ("message exceeded backend quota; raising alarm", "a write exceeds the quota", False),
        ("preparing the data directory for the downgrade", "the cluster version falls", True),
        ("WAL writes are stalled; transferring leadership", "a leader's disk is stalled", False),
        ("the event loop was blocked", "an event loop was blocked", False),
    )
}


class Pairs:
    """Counts the partners that follow a situation, in `Kernel.reached`."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self._open: set[tuple[str, Machine]] = set()

    def note(self, name: str, member: Machine) -> None:
        if DECLARED[name] and (name, member) not in self._open:
            self._open.add((name, member))
            before = len(self._sim.oracle.elected_s), self._is_cut(member), member.power_losses
            self._sim.kernel.after(PAIR_S, self._close, name, member, *before)

    def _close(self, name: str, member: Machine, terms: int, was_cut: bool, losses: int) -> None:
        self._open.remove((name, member))
        happened = (
            len(self._sim.oracle.elected_s) > terms,
            was_cut or self._is_cut(member),
            member.power_losses > losses,
        )
        pairs = zip(PARTNERS, happened, strict=True)
        self._sim.kernel.reached.update(_pair(name, partner) for partner, has in pairs if has)

    def _is_cut(self, member: Machine) -> bool:
        is_cut, others = self._sim.network.is_cut, self._sim.members()
        return any(is_cut(member, one) or is_cut(one, member) for one in others)


def _pair(name: str, partner: str) -> str:
    return f"{name}, and {partner}"


def unreached(counts: Counter[str]) -> list[str]:
    pairs = (_pair(name, partner) for name in DECLARED if DECLARED[name] for partner in PARTNERS)
    return [name for name in (*sorted(DECLARED), *pairs) if not counts[name]]


def table(counts: Counter[str]) -> Iterator[str]:
    """Format the number of seeds that have reached each situation and pair."""
    yield "".join(f"{title:>11}" for title in ("seeds", *PARTNERS))
    for name in sorted(DECLARED, key=lambda name: (counts[name], name)):
        cells = (counts[_pair(name, partner)] if DECLARED[name] else "" for partner in PARTNERS)
        yield "".join(f"{cell:>11}" for cell in (counts[name], *cells)) + f"  {name}"
