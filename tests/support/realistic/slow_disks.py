"""Whether puts, renewals and expiry go on while the disks are slow and one member is busy.

`python -m bench.slow_disks` runs this for several fsync times, beside stock.
"""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from kvorum.client import Client
from kvorum.client.calls.methods import LEASE_KEEP_ALIVE
from kvorum.errors import RequestTimeoutError, WireError
from kvorum.proto.rpc_pb2 import LeaseKeepAliveRequest
from tests.support.cluster import Cluster
from tests.support.realistic.load import start_load

TTL_S = 10
QUIET_PUTS_PER_S = 10
"""Through each member but the busy one."""
GRANTS_IN_FLIGHT = 250
SEND_INTERVAL_S = 0.05


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    puts: int
    put_errors: Counter[str]
    longest_put_s: float
    lost_at_leader: int
    """Leases that ended although they were renewed through the leader."""
    lost_at_follower: int
    expiry_delay_s: float
    """The longest that a lease without renewals outlived its TTL; infinite if one did not end."""
    elections: int


class Renewals:
    """Renews leases on one stream, each three times per TTL, as etcd's Go client does.

    Unlike `Client`, it does not open another stream when responses are late.
    """

    def __init__(self, client: Client) -> None:
        self.client = client
        self.due_s: dict[int, float] = {}
        """The time of the next renewal, by lease."""

    async def grant(self, count: int) -> None:
        async def grant_some(count: int) -> None:
            while count:
                with suppress(RequestTimeoutError):  # stock, at 200 ms
                    lease_id = (await self.client.leases.grant(TTL_S)).ID
                    self.due_s[lease_id] = time.monotonic() + TTL_S / 3
                    count -= 1

        shares = (len(range(first, count, GRANTS_IN_FLIGHT)) for first in range(GRANTS_IN_FLIGHT))
        await asyncio.gather(*map(grant_some, shares))

    async def run(self) -> None:
        while True:
            try:
                await self._renew_on_new_stream()
            except* WireError:
                await asyncio.sleep(SEND_INTERVAL_S)

    async def _renew_on_new_stream(self) -> None:
        stream = await self.client.transport.open_stream(LEASE_KEEP_ALIVE)

        async def discard_responses() -> None:
            while True:
                await stream.receive()

        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(discard_responses())
                while True:
                    await asyncio.sleep(SEND_INTERVAL_S)
                    now_s = time.monotonic()
                    for lease_id in [one for one, due_s in self.due_s.items() if due_s <= now_s]:
                        self.due_s[lease_id] = now_s + TTL_S / 3
                        await stream.send(LeaseKeepAliveRequest(ID=lease_id))
        finally:
            stream.cancel()


async def time_expiry(client: Client, patience_s: float) -> float:
    """Return how long after its TTL the key of a new lease is deleted, or infinity."""
    try:
        async with asyncio.timeout(TTL_S + patience_s):
            lease_id = (await client.leases.grant(TTL_S)).ID
            expires_s = time.monotonic() + TTL_S
            key = b"expiring/%x" % lease_id
            revision = (await client.kv.put(key, lease=lease_id)).header.revision
            async with client.watch(key, start_revision=revision + 1) as watcher:
                await anext(watcher)
            return time.monotonic() - expires_s
    except TimeoutError, WireError:
        return math.inf


def run_turns(
    cluster: Cluster,
    busy: Sequence[int],
    *,
    puts_per_s: float,
    leases_at_leader: int,
    leases_at_follower: int,
    patience_s: float,
) -> Outcome:
    """Renew leases, and write at `puts_per_s` through each member of `busy` in turn.

    A turn ends when a new lease without renewals has expired. By then the others are left only if
    their renewals took effect.
    """
    leader = cluster.wait_leader()
    term = cluster.status(leader).raftTerm
    with start_load(cluster) as load:
        at_leader = Renewals(load.client(leader))
        at_follower = Renewals(load.client((leader + 1) % len(cluster.members)))
        renewing = [load.spawn(renewals.run()) for renewals in (at_leader, at_follower)]
        load.call(at_leader.grant(leases_at_leader))
        load.call(at_follower.grant(leases_at_follower))
        writers = [load.write(index, per_s=QUIET_PUTS_PER_S) for index in cluster.running()]
        delays_s = []
        for index in busy:
            writers[index].per_s = puts_per_s
            delays_s.append(load.call(time_expiry(load.client(index), patience_s)))
            writers[index].per_s = QUIET_PUTS_PER_S
        load.stop_writers()
        left = {lease.ID for lease in load.call(load.client(leader).leases.list()).leases}
        assert not any(task.done() for task in renewing), renewing
    return Outcome(
        puts=sum(len(writer.acknowledged) for writer in writers),
        put_errors=sum((writer.errors for writer in writers), Counter()),
        longest_put_s=max(writer.longest_s for writer in writers),
        lost_at_leader=len(at_leader.due_s.keys() - left),
        lost_at_follower=len(at_follower.due_s.keys() - left),
        expiry_delay_s=max(delays_s),
        elections=cluster.status(leader).raftTerm - term,
    )
