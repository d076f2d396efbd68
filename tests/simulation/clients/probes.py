"""Tries a change of users or roles on the members that have yet to apply it.

Such a member has to catch up before it denies what was granted, or serves what was revoked.
"""

from collections.abc import Iterator

from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.clients.client import Client
from tests.simulation.clients.client_requests import Request
from tests.simulation.model.model_auth import READ, WRITE, Auth
from tests.simulation.situations import situation
lazy from tests.simulation.world.machine import Machine

PROBED = situation("a member that is behind gets a request that a change of roles decides")
NO_ALARM = rpc.AlarmRequest(action=rpc.AlarmRequest.DEACTIVATE, memberID=1, alarm=rpc.NOSPACE)
"""Only root may send it, and it changes nothing."""


def probes(
    client: Client, keys: list[bytes], before: Auth, after: Auth
) -> Iterator[tuple[Request, Machine]]:
    """Yield a request whose fate the change decides, for each member that is behind."""
    sim, user, requests = client.sim, client.user, []
    has_ended = after.has_ended(user, before.revision)
    if before.is_root(user) != (after.is_root(user) and not has_ended):
        requests.append(("Maintenance/Alarm", NO_ALARM))
    for key in client.rng.sample(keys, min(len(keys), 8)):
        put = rpc.PutRequest(key=key, value=b"%d" % sim.unique())
        tries = {READ: ("KV/Range", rpc.RangeRequest(key=key)), WRITE: ("KV/Put", put)}
        for access, request in tries.items():
            is_permitted = after.permits(user, access, key) and not has_ended
            if before.permits(user, access, key) != is_permitted:
                requests.append(request)
    for member in sim.followers if requests else ():
        if member.is_serving and client.rng.random() < 0.6:
            sim.kernel.reach(PROBED)
            yield client.rng.choice(requests), member
