"""Aims an election, a partition, a power loss or SIGTERM at a member in one of the `situations`.

It also cuts off a follower just before a rare change, which then reaches it in a snapshot.
"""

import asyncio
from collections import Counter

from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.checks.leases import QUEUED, RESET
from tests.simulation.checks.space import ASKED, RAISED
from tests.simulation.clients.client import Call, Client
from tests.simulation.clients.watcher import Watcher
from tests.simulation.clients.workload import Workload
from tests.simulation.cluster import Simulation
from tests.simulation.faults import Fault, inject
from tests.simulation.model import answers
from tests.simulation.situations import DECLARED, LOGGED
from tests.simulation.world.machine import Machine

PARTNER_KINDS = (("transfer",), ("isolate", "power_loss"))
"""The faults that complete a pair. A seed uses one group, since the second spoils a transfer."""
KINDS = (*("transfer", "isolate", "power_loss") * 2, "terminate", "deaf")
RARE = (
    *(LOGGED[message] for message in ("added member", "promote member", "removed member")),
    LOGGED["preparing the data directory for the downgrade"],
    ASKED,
    RAISED,
)
"""Few seeds get into these, so most of those seeds aim at them."""
FIRST_NUMBER = 2_000
FAULTS_MAX = 12
"""With more, the cluster would be too busy recovering to get into the situations."""
MISSED_FIRST_NUMBER = 2_500
MISSED_MAX = 4
ORPHAN_FIRST_NUMBER = 2_700
HELD_S = 3.0
DEPOSED_FIRST_NUMBER = 2_800
DEPOSED_S = 2.5
"""Long enough for an election, and shorter than a proposal's timeout."""
OVERTAKEN_FIRST_NUMBER = 2_900
OVERTAKEN_MAX = 4
OVERTAKEN_S = 0.4
DEAF_S = 4.0
"""Long enough for a leader to step down, and for the election."""
ABSENCE_S = 1.5
SNAPSHOT_COUNT_MAX = 20
"""With a higher `--snapshot-count`, a follower catches up from the log."""


def start(sim: Simulation, workload: Workload, end_s: float) -> None:
    """Pick some situations, and hit them until `end_s`."""
    kernel, rng = sim.kernel, sim.kernel.rng("aim")
    share = rng.choice((0, 0.1, 0.3, 0.6))
    targets = {name for name in sorted(DECLARED) if DECLARED[name] and rng.random() < share}
    rare_targets = {name: rng.choice(PARTNER_KINDS) for name in RARE if rng.random() < 0.85}
    hits: Counter[str] = Counter()

    def on_situation(name: str, member: Machine) -> None:
        is_target = name in rare_targets or (name in targets and hits.total() < FAULTS_MAX)
        chance = 0.7 ** hits[name] if name in rare_targets else 0.7 * 0.5 ** hits[name]
        if not is_target or rng.random() > chance:
            return
        kind = rng.choice(rare_targets.get(name, KINDS))
        scale_s = rng.choice((0, sim.settings.disk_latency_s, sim.settings.network_latency_s))
        if kind == "transfer" and name in rare_targets:
            scale_s = 0.04  # no member campaigns before it has applied a membership change
        delay_s = 3 * scale_s * rng.random()
        duration_s = min(rng.choice((0.3, 1.5, 4)), end_s - kernel.now - delay_s)
        if duration_s > 0 and sim.oracle.index > sim.settings.voters:
            hits[name] += 1
            fault = Fault(FIRST_NUMBER + hits.total(), kind, 0, duration_s)
            kernel.after(delay_s, inject, sim, fault, member)

    sim.on_situation.append(on_situation)
    if rng.random() < 0.6:
        _orphan_resets(sim, end_s)
    if rng.random() < 0.7:
        _depose_with_queue(sim, end_s)
    if rng.random() < 0.6:
        _overtake_leader(sim, workload, end_s)
    if sim.config.snapshot_count <= SNAPSHOT_COUNT_MAX:
        _hide_changes(sim, end_s)
        if rng.random() < 0.3:
            sim.spawn(_hold_compaction(sim, workload, rng.uniform(2, end_s - HELD_S)))


def _orphan_resets(sim: Simulation, end_s: float) -> None:
    """Have the next leader commit the reset of a checkpoint, after it has gone by that."""
    rng, hits = sim.kernel.rng("orphans"), Counter[str]()

    def on_situation(name: str, leader: Machine) -> None:
        is_possible = name == RESET and sim.kernel.now + DEAF_S < end_s and len(sim.followers) > 1
        if is_possible and rng.random() < 0.5 ** hits[name]:
            hits[name] += 2
            fault = Fault(ORPHAN_FIRST_NUMBER + hits[name], "deaf", 0, DEAF_S)
            sim.kernel.after(0, inject, sim, fault, leader)

    sim.on_situation.append(on_situation)


def _depose_with_queue(sim: Simulation, end_s: float) -> None:
    """Have a leader hear of its successor while its disk holds up its own decisions.

    It is suspended, since a stalled disk alone does not depose a leader so soon.
    """
    rng, hits = sim.kernel.rng("deposed"), Counter[str]()

    def on_situation(name: str, leader: Machine) -> None:
        stall_s = DEPOSED_S + 0.3
        is_possible = name == QUEUED and sim.kernel.now + stall_s < end_s and len(sim.followers) > 1
        if is_possible and rng.random() < 0.5 ** hits[name]:
            for kind, duration_s in (("stalled_disk", stall_s), ("suspend", DEPOSED_S)):
                hits[name] += 1
                fault = Fault(DEPOSED_FIRST_NUMBER + hits[name], kind, 0, duration_s)
                sim.kernel.after(0, inject, sim, fault, leader)

    sim.on_situation.append(on_situation)


def _overtake_leader(sim: Simulation, workload: Workload, end_s: float) -> None:
    """Commit a grant or a revoke without the leader's disk, and renew the lease then."""
    client, hits = Client(sim, "overtaker"), Counter[str]()

    async def renew_once_changed(lease_id: int, leader: Machine, *, existed: bool) -> None:
        for _ in range(20):
            await asyncio.sleep(OVERTAKEN_S / 20)
            if (lease_id in sim.oracle.model.now.leases) != existed:
                request = rpc.LeaseKeepAliveRequest(ID=lease_id)
                await client.attempt("Lease/LeaseKeepAlive", request, leader)
                return

    def on_call(call: Call) -> None:
        if call.method not in {"Lease/LeaseGrant", "Lease/LeaseRevoke"}:
            return
        leader, lease_id = sim.leader, call.request.ID
        exists = lease_id in sim.oracle.model.now.leases
        is_change = lease_id in workload.words.leases and exists == call.method.endswith("Revoke")
        is_possible = leader and len(sim.followers) > 1 and sim.kernel.now + OVERTAKEN_S < end_s
        is_wanted = hits.total() < OVERTAKEN_MAX and client.rng.random() < (0.7 if exists else 0.1)
        if is_change and is_possible and is_wanted:
            hits[call.method] += 1
            fault = Fault(OVERTAKEN_FIRST_NUMBER + hits.total(), "stalled_disk", 0, OVERTAKEN_S)
            sim.kernel.after(0, inject, sim, fault, leader)
            sim.spawn(renew_once_changed(lease_id, leader, existed=exists))

    sim.on_call.append(on_call)


async def miss_little(sim: Simulation, workload: Workload) -> None:
    """Have a watched follower need a snapshot that differs from its state in a write or two.

    Call it once the workload has ended, since any other write or fault would spoil it.
    """
    client = Client(sim, "absence")
    rng, client.timeout_s = client.rng, ABSENCE_S / 2
    if max(sim.config.snapshot_count, sim.config.snapshot_catchup_entries) > SNAPSHOT_COUNT_MAX:
        return
    followers = [one for one in sim.followers if one.is_serving]
    if len(followers) < 2:
        return
    member, leader = rng.choice(followers), sim.leader
    watching = sim.spawn(Watcher(Client(sim, "absent"), b"\0", b"\0", machine=member).run())
    await asyncio.sleep(ABSENCE_S / 4)
    sim.kernel.after(0, inject, sim, Fault(MISSED_FIRST_NUMBER, "cut_off", 0, ABSENCE_S), member)
    for _ in range(rng.choice((0, 1, 1, 1, 1, 2))):
        await client.attempt("KV/Put", rpc.PutRequest(key=b"k", value=b"%d" % sim.unique()), leader)
    await _outrun_log(client, workload, leader)
    await asyncio.sleep(3 * ABSENCE_S)
    watching.cancel()


async def _hold_compaction(sim: Simulation, workload: Workload, start_s: float) -> None:
    """Most random faults are too short for a follower to need a snapshot meanwhile."""
    await asyncio.sleep(start_s)
    if sim.followers:
        fault = Fault(FIRST_NUMBER, "held_compaction", 0, HELD_S)
        sim.kernel.after(0, inject, sim, fault, sim.followers[0])
        await asyncio.sleep(HELD_S / 6)  # by then the fault has cut the follower off
        await _outrun_log(Client(sim, "outrunner"), workload, sim.leader)


async def _outrun_log(client: Client, workload: Workload, leader: Machine | None) -> None:
    """Commit more entries than the leader keeps for a follower. None changes a key."""
    config, requests = client.sim.config, workload.requests(client)
    count = config.snapshot_count + config.snapshot_catchup_entries + 2
    await asyncio.gather(*(client.attempt(*requests.failed_txn(), leader) for _ in range(count)))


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
