"""Two users' equal long reads wait on one member, while one of the users loses its access.

Equal reads share one execution, but each caller is checked when that begins.
"""

import asyncio
from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress

from kvorum.errors import RequestError, UnavailableError
from kvorum.proto import rpc_pb2 as rpc
from kvorum.server.scheduling import long_reads
from tests.simulation.clients.calls import Unanswered
from tests.simulation.clients.client import Client
from tests.simulation.clients.operator_requests import auth_request
from tests.simulation.model.model_auth import READ
from tests.simulation.situations import situation
from tests.simulation.world.machine import Machine

SPAN = {"key": b"k", "range_end": b"\0"}
HOLD_S_MAX = 1.0
ROUND_TRIPS_MAX = 4
SHARED_READ = situation("a user loses its access while its long read waits with another's")


@contextmanager
def _without_memory(member: Machine) -> Iterator[long_reads.LongReads]:
    """Keep long reads waiting, as the unsent responses of their own connections do."""
    reads, loop = member.server.reads.long, member.loop
    reads._has_room = lambda *_: False
    try:
        yield reads
    finally:
        vars(reads).pop("_has_room", None)
        loop.call_soon(reads._wake)


async def crowd(root: Client, user: Client) -> None:
    sim, rng = root.sim, root.rng
    member = rng.choice([sim.leader or sim.machines[0], *sim.members()])
    if not sim.oracle.model.now.auth.permits(user.user, READ, *SPAN.values()):
        await root.log_in(member)
        permission = {"permType": READ, **SPAN}
        await root.attempt(*auth_request("RoleGrantPermission", name=user.user, perm=permission))
    await asyncio.wait([sim.spawn(client.log_in(member)) for client in (root, user)])
    if not (member.is_serving and root.token and user.token):
        return
    limit = 1_000 + sim.unique()  # so that no other client's read is equal
    request = rpc.RangeRequest(**SPAN, limit=limit, serializable=rng.random() < 0.5)
    with _without_memory(member) as reads:
        work = [sim.spawn(_is_answered(one, request, member)) for one in (root, user)]
        await asyncio.sleep(rng.choice((0, 0.01, 0.2)))
        work.append(sim.spawn(_lock_out(root, user, member)))
        await asyncio.wait(work[-1:], timeout=HOLD_S_MAX)
        shared = [
            job for job in reads._jobs if job.read.request == request and len(job.waiters) > 1
        ]
    await asyncio.wait(work)
    if shared:
        sim.kernel.reach(SHARED_READ)
        if all(one.result() for one in work[:2]):
            await _check_released(root, member, reads, shared[0].clients)


async def _is_answered(client: Client, request: rpc.RangeRequest, member: Machine) -> bool:
    try:
        with suppress(RequestError):
            await client.call("KV/Range", request, member)
    except UnavailableError, Unanswered:
        return False
    return True


async def _check_released(
    root: Client, member: Machine, reads: long_reads.LongReads, clients: Container[object]
) -> None:
    """A member frees a response that has been read. A restart would soon hide a leak."""
    held = reads._unsent.bytes_by_payer
    for _ in range(ROUND_TRIPS_MAX):
        if not any(client in clients for client, _ in held):
            return
        await asyncio.sleep(1)
        is_alive = await root.attempt("Maintenance/Status", rpc.StatusRequest(), member)
        if not is_alive or member.server is None or member.server.reads.long is not reads:
            return
    root.sim.kernel.check(False, "leak", lambda: f"{member} holds {held} for reads")


async def _lock_out(root: Client, user: Client, member: Machine) -> None:
    """End the user's permission or its token. Then write what it must not see."""
    changes = (
        auth_request("RoleRevokePermission", role=user.user, **SPAN),
        auth_request("UserChangePassword", name=user.user, password=user.password),
    )
    await root.attempt(*root.rng.choice(changes), member)
    secret = rpc.PutRequest(key=b"k", value=b"%d" % root.sim.unique())
    await root.attempt("KV/Put", secret, member)
