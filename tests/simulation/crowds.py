"""Two users send the same long reads to one member, while one of them loses its permission.

Equal reads share one execution, but each caller is checked when that begins.
"""

from __future__ import annotations

import asyncio

from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.client import Client
from tests.simulation.model_auth import READ
from tests.simulation.operator_requests import auth_request

ROUNDS_MAX = 12
SPAN = {"key": b"k", "range_end": b"\0"}


async def crowd(root: Client, user: Client) -> None:
    sim, rng = root.sim, root.rng
    member = rng.choice([sim.leader or sim.machines[0], *sim.members()])
    grant = auth_request("RoleGrantPermission", name=user.user, perm={"permType": READ, **SPAN})
    if not await root.attempt(*grant, member):
        return
    for client in (root, user):  # which logs in again, if it must
        await client.attempt("KV/Range", rpc.RangeRequest(key=b"k"), member)
    revoke = auth_request("RoleRevokePermission", role=user.user, **SPAN)
    revoked = asyncio.ensure_future(root.attempt(*revoke, member))
    serializable = rng.random() < 0.7

    async def read(limit: int) -> None:
        request = rpc.RangeRequest(**SPAN, limit=limit, serializable=serializable)
        for _ in range(ROUNDS_MAX):
            await asyncio.gather(
                *(one.attempt("KV/Range", request, member) for one in (user, root))
            )
            if revoked.done():
                return

    await asyncio.gather(revoked, *map(read, (0, 100, 101)))
