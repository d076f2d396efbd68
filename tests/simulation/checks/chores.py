"""Checks, in a cluster at rest, that the leader's periodic work has its effect."""

import asyncio
from typing import Any

from kvorum.proto import rpc_pb2 as rpc
from kvorum.server.maintenance.corruption import InconsistentError
from tests.simulation.clients.client import Client
from tests.simulation.cluster import Simulation
from tests.simulation.model.oracle import OPERATOR_ID
from tests.simulation.situations import situation

WRONG_HASH = situation("a member reports a wrong hash")
WRONG_COMPACTION_HASH = situation("a member reports a wrong hash of a compaction")
CORRUPT = situation("clients write during a CORRUPT alarm")


async def write_during_corrupt_alarm(sim: Simulation) -> None:
    """Try each kind of write, which the model then rejects. No lease may exist: none can expire."""
    client, model = Client(sim, "corrupt"), sim.oracle.model

    async def switch(action: int, *, until_raised: bool) -> None:
        request = rpc.AlarmRequest(action=action, memberID=OPERATOR_ID, alarm=rpc.CORRUPT)
        while model.now.has_alarm(rpc.CORRUPT) != until_raised:
            if await client.attempt("Maintenance/Alarm", request) is None:
                await asyncio.sleep(0.2)

    await switch(rpc.AlarmRequest.ACTIVATE, until_raised=True)
    sim.kernel.reach(CORRUPT)
    key = b"k-%d" % sim.unique()
    put, delete = {"key": key, "value": b"v"}, {"key": key}
    is_new = {"key": key, "target": "MOD", "mod_revision": 0}
    for request in (
        ("KV/Put", rpc.PutRequest(**put)),
        ("KV/Put", rpc.PutRequest(**put, prev_kv=True)),
        ("KV/DeleteRange", rpc.DeleteRangeRequest(**delete)),
        ("KV/Txn", rpc.TxnRequest(compare=[is_new], success=[{"request_put": put}])),
        ("KV/Txn", rpc.TxnRequest(success=[{"request_delete_range": delete}])),
        ("KV/Compact", rpc.CompactionRequest(revision=model.now.revision)),
        ("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=sim.unique(), TTL=2)),
        ("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=sim.unique())),
        ("Maintenance/Alarm", rpc.AlarmRequest(alarm=rpc.CORRUPT)),
    ):
        await client.attempt(*request)
    await switch(rpc.AlarmRequest.DEACTIVATE, until_raised=False)
    await client.attempt("KV/DeleteRange", rpc.DeleteRangeRequest(**delete))


def is_auto_compacted(sim: Simulation) -> bool:
    """Return whether the history is no longer than the retention. No write may be running."""
    now, retention = sim.oracle.model.now, sim.config.auto_compaction_retention
    kept = int(retention) if sim.config.auto_compaction_mode == "revision" else 0
    return retention == "0" or now.compacted >= now.revision - kept


def check_corruption_is_noticed(sim: Simulation) -> None:
    """Have one follower report a wrong hash. The alarm is only recorded, and the run must end."""
    followers, leader, index = sim.followers, sim.leader, sim.oracle.index
    model = sim.oracle.model
    # As in stock, hashes are not comparable without a key, or at the compact revision.
    if not (followers and model.keys[-1] and model.now.revision > model.now.compacted):
        return
    victim = sim.kernel.rng("corruption").choice(followers)
    checker, peer_api = leader.server.maintenance.corruption, victim.server.peer_api
    honest = peer_api.hash_kv_here
    accused: set[int] = set()
    lies = []

    async def lie(revision: int) -> tuple[int, ...]:
        newest, value, *rest = await honest(revision)
        lies.append(revision)
        return newest, value ^ 1, *rest

    async def accuse(member_id: int) -> None:
        accused.add(member_id)

    async def run_checks() -> Any:
        await checker.check_now()
        try:
            await checker.check_initially()
        except InconsistentError as error:
            return error

    sim.kernel.reach(WRONG_HASH)
    peer_api.hash_kv_here, checker._raise_alarm = lie, accuse
    refusal = sim.wait(leader.call(run_checks()), "the corruption checks end")
    if len(lies) >= 2 and sim.oracle.index == index:
        sim.kernel.check(
            refusal and sim.member_ids[victim] in accused,
            "unnoticed corruption",
            lambda: f"of {victim}: the alarm is for {accused}, and a start ends with {refusal}",
        )
    if _share_newest_compaction(sim):
        sim.kernel.reach(WRONG_COMPACTION_HASH)
        accused.clear()
        lies.clear()
        checker._checked_revision = 0
        sim.wait(leader.call(checker.check_compactions()), "the compaction hash check ends")
        # Without a majority for one hash, the alarm names no member.
        is_found = {sim.member_ids[victim], 0} & accused or not lies or sim.oracle.index != index
        sim.kernel.check(is_found, "unnoticed corruption", lambda: f"of a compaction on {victim}")


def _share_newest_compaction(sim: Simulation) -> bool:
    kept = (one.server.state.store.compaction_hashes.newest_first() for one in sim.members())
    newest, *others = (some[0] if some else None for some in kept)
    return newest is not None and newest.is_settled and all(one == newest for one in others)
