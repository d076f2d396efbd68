"""A run without faults of the quorum: every member must serve while the cluster is busy.

Disks and links are slow but sound, and writes never pause. Each request has to succeed, within its
bound (`latency_bounds`). In some runs one follower fails meanwhile, which must disturb no other.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from math import ceil, inf
from random import Random
from typing import Any

from kvorum.errors import WireError
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation import limits
from tests.simulation.checks.latency_bounds import LatencyBounds
from tests.simulation.clients.client import Client, Unanswered
from tests.simulation.cluster import Simulation
from tests.simulation.faults import Fault, inject
from tests.simulation.settings import Settings, draw_settings
from tests.simulation.world.kernel import SPREAD
from tests.simulation.world.machine import Machine

FSYNCS_S = (0.0001, 0.002, 0.01, 0.05, 0.2)
ONE_WAY_S = (0.00005, 0.001, 0.015, 0.05)
WRITES = 400
"""Those of the load. They come several to an fsync, so that a disk is never idle."""
WRITE_STEPS = 2_500
"""The least CPU time between two of them, which keeps a member from saturation."""
OUTAGES = ("kill", "power_loss", "terminate", "pause", "isolate", "stalled_disk", "full_disk")
HISTORY_REVISIONS, HISTORY_KEYS = 100, 10


def draw(rng: Random) -> Settings:
    """Draw settings as for any run, but without the limits that restrict throughput."""
    drawn = draw_settings(rng)
    fsync_s, one_way_s = rng.choice(FSYNCS_S), rng.choice(ONE_WAY_S)
    rotates = rng.random() < 0.5
    # As etcd's tuning guide says: well above the slowest round trip and the slowest write.
    election_s = ceil(max(1, 8 * SPREAD * one_way_s, (8 if rotates else 3) * SPREAD * fsync_s))
    kept = "max_wals", "max_snapshots", "lease_checkpoint", "compact_hash_check", "emulated_version"
    options = {name: drawn.options[name] for name in kept} | {
        "election_timeout_ms": 1000 * election_s,
        "heartbeat_interval_ms": 100 * election_s,
        "snapshot_count": 100 if rotates else 10_000,
        "snapshot_catchup_entries": rng.choice((50, 5_000)),
        "backend_batch_interval_s": rng.choice((0.02, 0.1)),
        "compaction_batch_limit": rng.choice((100, 1_000)),
        "compaction_sleep_interval_s": 0.01,
    }
    return Settings(
        voters=rng.choice((1, 3, 3, 3, 3, 5)),
        options=options,
        constants=limits.SMALL_STEPS,
        segment_bytes=32_000 if rotates else 256_000,
        network_latency_s=one_way_s,
        disk_latency_s=fsync_s,
        jitter_s=0.00001,
        step_s=rng.choice((5e-7, 5e-6)),
        drift=drawn.drift,
    )


class SteadyLoad:
    def __init__(self, sim: Simulation) -> None:
        self._sim, self._kernel, self._rng = sim, sim.kernel, sim.kernel.rng("load")
        self._is_running = True
        self._tasks: list[asyncio.Task[Any]] = []
        self._sent_s: dict[bytes, float] = {}
        """When each value was sent."""
        self._compacting_until_s = -inf

    def run(self) -> None:
        sim, rng, settings = self._sim, self._rng, self._sim.settings
        sim.is_eventful = False
        self._boot()
        self._leader, followers = sim.leader, sim.followers
        term = self._leader.server.node.raw.term
        for member in rng.choice((sim.members(), [sim.leader], followers[:1], followers)):
            member.disk.latency_s = settings.disk_latency_s
        sim.put(b"probe")  # the first slow fsync is on the event loop, and moves the next ones off
        sim.settle()
        victim = followers[-1] if followers and rng.random() < 0.3 else None
        members = [one for one in sim.members() if one is not victim]
        self._bounds = LatencyBounds(
            sim, members, rotates=settings.options["snapshot_count"] < WRITES
        )
        self._kernel.note("phase", f"fsyncs of { {one: one.disk.latency_s for one in members} } s")

        interval_s = max(settings.disk_latency_s / 6, WRITE_STEPS * settings.step_s)
        load_s = WRITES * interval_s
        ttl_s = self._leader.server.options.lease_ttl_s_min
        self._start(self._abandon(ttl_s))
        for member in members:
            self._start(self._keep(member, ttl_s, load_s))
        sim.run(max(0, ttl_s - load_s / 4))  # so that the lease expires under load
        if victim is not None:
            inject(
                sim, Fault(0, rng.choice(OUTAGES), 0, rng.choice((load_s / 3, 3 * ttl_s))), victim
            )
        self._load(members, interval_s)
        sim.run_until(lambda: all(task.done() for task in self._tasks), "the clients finish")
        sim.run(max(0, sim.troubled_until_s - self._kernel.now))
        sim.settle()
        is_kept = sim.leader.server.node.raw.term == term
        self._kernel.check(is_kept, "needless election", lambda: f"after term {term}")

    def _boot(self) -> None:
        """Start on fast disks, and write a history for watches to resume in."""
        sim = self._sim
        for member in sim.machines:
            member.disk.latency_s = FSYNCS_S[0]
        sim.settle()
        sim.run(1)  # until all streams are open
        self._clients = [self._connected_client(f"c{number}") for number in range(3)]
        self._history = range(0)
        if self._rng.random() < 0.3:
            self._delete_many()
        if self._rng.random() < 0.4:
            first = sim.oracle.model.now.revision + 1
            for _ in range(HISTORY_REVISIONS):
                keys = (b"h%d" % number for number in range(HISTORY_KEYS))
                puts = [{"request_put": self._put(key)} for key in keys]
                sim.call("KV/Txn", rpc.TxnRequest(success=puts))
            self._history = range(first, first + HISTORY_REVISIONS)
        sim.settle()

    def _delete_many(self) -> None:
        """Delete more keys in one revision than a byte can count."""
        for first in range(0, 300, 100):
            puts = [{"request_put": self._put(b"g%d" % (first + at))} for at in range(100)]
            self._sim.call("KV/Txn", rpc.TxnRequest(success=puts))
        delete = {"request_delete_range": {"key": b"g", "range_end": b"h"}}
        self._sim.call("KV/Txn", rpc.TxnRequest(success=[{"request_put": self._put(b"f")}, delete]))

    def _load(self, members: list[Machine], interval_s: float) -> None:
        sim, rng, load_s = self._sim, self._rng, WRITES * interval_s
        writers = rng.choice((members, members[:1], members[-1:], [self._leader]))
        for member in members:
            self._start(self._watch(member))
            for probe in self._probes(member):
                self._start(self._repeat(probe, load_s / 6))
        self._start(self._maintain(rng.choice(members), load_s))
        for number in range(WRITES):
            member = writers[number % len(writers)]
            self._start(self._write(self._client(), member, b"load%d" % (number % 50)))
            sim.run(interval_s)
        self._is_running = False

    # Requests.

    def _client(self) -> Client:
        return self._rng.choice(self._clients)

    def _connected_client(self, name: str) -> Client:
        client = Client(self._sim, name)
        client.timeout_s = 60
        for member in self._sim.members():
            self._sim.wait(client.call("Maintenance/Status", rpc.StatusRequest(), member))
        return client

    def _start(self, work: Any) -> None:
        self._tasks.append(self._sim.spawn(work))

    def _put(self, key: bytes) -> rpc.PutRequest:
        value = b"%d" % self._sim.unique()
        self._sent_s[value] = self._kernel.now
        return rpc.PutRequest(key=key, value=value)

    def _check(self, name: str, member: Machine, started_s: float, bound_s: float) -> None:
        took_s = self._kernel.now - started_s
        if started_s < self._compacting_until_s and name != "compaction":
            bound_s += self._bounds.compaction_delay_s()
        self._kernel.check(
            took_s <= bound_s,
            f"slow {name}",
            lambda: f"it took {took_s:.4f} s at {member}, and may take {bound_s:.4f} s",
        )

    async def _timed(self, name: str, bound_s: float, member: Machine, work: Awaitable[Any]) -> Any:
        started_s = self._kernel.now
        try:
            response = await work
        except (WireError, Unanswered) as error:
            self._kernel.check(False, f"failed {name}", f"at {member}: {error}".__str__)
        self._check(name, member, started_s, bound_s)
        return response

    async def _write(self, client: Client, member: Machine, key: bytes) -> None:
        call = client.call("KV/Put", self._put(key), member)
        await self._timed("write", self._bounds.write_s(), member, call)

    def _probes(self, member: Machine) -> list[Callable[[], Awaitable[Any]]]:
        client, bounds = self._client(), self._bounds

        def read(name: str, bound_s: float, **fields: Any) -> Awaitable[Any]:
            call = client.call("KV/Range", rpc.RangeRequest(**fields), member)
            return self._timed(name, bound_s, member, call)

        return [
            partial(self._write, client, member, b"probe"),
            partial(read, "read", bounds.read_s(), key=b"probe"),
            partial(read, "list", bounds.read_s(), key=b"h", range_end=b"m"),
            partial(read, "local read", bounds.serializable_read_s(), key=b"h0", serializable=True),
        ]

    async def _repeat(self, probe: Callable[[], Awaitable[Any]], pause_s: float) -> None:
        while self._is_running:
            await asyncio.sleep(pause_s * self._rng.random())
            await probe()
            await asyncio.sleep(pause_s / 2)

    # Leases.

    async def _grant(self, client: Client, member: Machine, ttl_s: int) -> int:
        request = rpc.LeaseGrantRequest(ID=self._sim.unique(), TTL=ttl_s)
        call = client.call("Lease/LeaseGrant", request, member)
        return (await self._timed("write", self._bounds.write_s(), member, call)).ID

    async def _abandon(self, ttl_s: int) -> None:
        lease = await self._grant(self._client(), self._leader, ttl_s)
        await asyncio.sleep(ttl_s / (1 - self._sim.settings.drift))
        due_s, bound_s = self._kernel.now, self._bounds.expiry_s()
        while lease in self._sim.oracle.model.now.leases:
            self._check("expiry", self._leader, due_s, bound_s)
            await asyncio.sleep(bound_s / 20)

    async def _keep(self, member: Machine, ttl_s: int, load_s: float) -> None:
        client, bounds = self._client(), self._bounds
        ttl_s += ceil(bounds.write_s() + bounds.renewal_s() + bounds.read_s())
        request = rpc.LeaseKeepAliveRequest(ID=await self._grant(client, member, ttl_s))
        # The first renewal may find that the leader has yet to apply the grant.
        bound_s = bounds.renewal_s() + bounds.read_s()
        while self._is_running:
            call = client.call("Lease/LeaseKeepAlive", request, member)
            response = await self._timed("renewal", bound_s, member, call)
            bound_s = bounds.renewal_s()
            self._kernel.check(response.TTL > 0, "lease ended early", lambda: f"at {member}")
            await asyncio.sleep(max(min(load_s / 10, 0.5), 0.1))

    # Watches and maintenance.

    async def _watch(self, member: Machine) -> None:
        """An event is due when the response to its write would be."""
        stream = await self._client().open("Watch/Watch", member)
        stream.send(rpc.WatchRequest(create_request={"key": b"probe"}))
        bound_s = self._bounds.write_s()
        while self._is_running:
            response = await self._next(stream, 3 * bound_s)
            for event in response.events if response else ():
                self._check("event", member, self._sent_s[event.kv.value], bound_s)
        stream.close()

    async def _next(self, stream: Any, timeout_s: float) -> Any:
        try:
            async with asyncio.timeout(timeout_s):
                return await stream.receive()
        except TimeoutError:
            return None

    async def _resume_watches(self, member: Machine) -> None:
        """Resume a watch of a quiet key at each revision, as clients do after a restart."""
        client = self._client()
        await self._write(client, member, b"quiet")
        stream = await client.open("Watch/Watch", member)
        for revision in self._history:
            create = {"key": b"quiet", "range_end": b"quiet%d" % revision}
            stream.send(rpc.WatchRequest(create_request=create | {"start_revision": revision}))
        waiting, started_s = len(self._history), self._kernel.now
        bound_s = self._bounds.catch_up_s(self._rows(), waiting)
        while waiting:
            response = await self._next(stream, 1.01 * bound_s)
            self._check("catch-up", member, started_s, bound_s)
            waiting -= len(response.events)
        stream.close()

    def _rows(self) -> int:
        return WRITES + sum(map(len, self._sim.oracle.model.events))

    async def _maintain(self, member: Machine, load_s: float) -> None:
        client, rng = self._client(), self._rng
        await asyncio.sleep(load_s * rng.random() / 4)
        if self._history:
            await self._resume_watches(member)
        other = rng.choice((None, "Defragment", "Snapshot", "Hash"))
        if other is not None:
            call = client.call(f"Maintenance/{other}", getattr(rpc, f"{other}Request")(), member)
            await self._timed("maintenance", client.timeout_s, member, call)
        for _ in range(rng.choice((0, 3))):  # each follows one that the leader may not have applied
            update = rpc.MemberUpdateRequest(ID=self._sim.id_of(member), peerURLs=[member.url])
            call = client.call("Cluster/MemberUpdate", update, member)
            await self._timed("membership change", 2 * self._bounds.write_s(), member, call)
        await self._write(client, member, b"probe")
        # Below the watchers, which a compaction would cancel.
        revision = self._history[-1] if self._history else 2
        self._compacting_until_s = inf
        call = client.call(
            "KV/Compact", rpc.CompactionRequest(revision=revision, physical=True), member
        )
        await self._timed(
            "compaction", self._bounds.compaction_s(member, self._rows()), member, call
        )
        self._compacting_until_s = self._kernel.now
