"""Finds what a member still holds when its clients are gone.

The garbage collector is off, so only an explicit release counts.
"""

from tests.simulation.cluster import RECOVERY_S, Simulation
from tests.simulation.world.machine import Machine


def check(sim: Simulation) -> None:
    """Each member has a moment in which it holds nothing; periodic work comes and goes."""
    end_s = sim.kernel.now + RECOVERY_S
    for member in sim.members():
        while left := held(member):
            sim.kernel.check(sim.kernel.now < end_s, "leak", f"{member} holds {left}".__str__)
            sim.run(0.07)


def held(member: Machine) -> dict[str, object]:
    """Return the pins, buffers and waiters that are left, by kind."""
    server = member.server
    if server is None:
        return {}
    state, node, reads, long = server.state, server.node, server.reads, server.reads.long
    hub, lessor = state.hub, state.lessor
    kinds = {
        "pins": len(state.store.pins),
        "compactions": len(state.store.compactions),
        "bytes of long reads": (long.held_bytes, long._starting_bytes, long._unfinished_bytes),
        "unsent responses": (len(long._unsent._shared), len(long._unsent.bytes_by_payer)),
        "long reads": (len(long._jobs), long._read_count, len(long._joinable), len(long._in_slots)),
        "reads": (len(reads._waiting), len(reads._behind), len(node.read_rounds.queued)),
        "proposals": (len(server.proposals.pending), len(node._queue.batch)),
        "backlog of proposals": (len(node._queue.backlog),),
        "bytes of proposals": (node._queue._size_bytes, node.raw.raft.uncommitted_bytes),
        "WAL jobs": (node._appends_in_flight, server._disk._jobs_in_flight, len(node._saving)),
        "watch streams": (len(hub._streams), len(hub._progress_requests)),
        "watchers": (len(hub.index.groups), len(hub._progress_watchers), len(hub._connections)),
        "cohorts": tuple(len(lane.queue.revisions) + len(lane.connections) for lane in hub._lanes),
        "lease proposals": (server.maintenance.leases._in_flight, len(lessor._resets)),
        "alarm proposal": state.quota._raising,
        "hashes": len(server.maintenance.key_hashes._runs),
        "changes of members": len(server.membership.reconfiguration._waiting),
        "paused commits": (state.backend.is_holding, state.backend._rewrite is not None),
        "temporary files": [
            path.name
            for path in sorted(server.options.snap_path.iterdir())
            if path.name not in {"db", "db.keys", "db.logouts", "db.repaired"}
            and path.suffix not in {".snap", ".broken"}
        ],
    }
    return {
        kind: amount
        for kind, amount in kinds.items()
        if (any(amount) if isinstance(amount, tuple) else amount)
    }
