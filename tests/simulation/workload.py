"""Random clients. Each seed switches some kinds of request off, and weights the rest."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any

from kvorum.proto import raft_auth_pb2 as auth
from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.client import Client
from tests.simulation.cluster import Simulation
from tests.simulation.machine import Machine
from tests.simulation.model import OPEN_KEY, ROOT_KEY, TTL_S_MAX
from tests.simulation.watcher import Watcher

KEYS = [b"k%d" % number for number in range(8)]
VOTERS_MAX = 5
MACHINES_MAX = 9
Request = tuple[str, Any]


class Requests:
    """Each public method returns a random request of one kind, or None if none makes sense now."""

    def __init__(self, sim: Simulation, rng: Random, value_bytes: int) -> None:
        self._sim, self._rng, self._value_bytes = sim, rng, value_bytes
        self._model = sim.oracle.model

    def _key(self) -> bytes:
        return self._rng.choice(KEYS)

    def _value(self) -> bytes:
        return (b"%d" % self._sim.unique()).ljust(self._rng.randint(0, self._value_bytes), b".")

    def _flip(self, chance: float = 0.5) -> bool:
        return self._rng.random() < chance

    def _span(self) -> dict[str, bytes]:
        first, last = sorted((self._key(), self._key()))
        return {"key": first, "range_end": last + b"/%d" % self._sim.unique()}

    def _revision(self) -> int:
        now = self._model.now
        return max(1, self._rng.randint(now.compacted - 1, now.revision + 1))

    def _lease(self) -> int:
        live = self._flip(0.8) and [*self._model.now.leases]
        return self._rng.choice(live or list(self._sim.oracle.leases.by_id)[-4:] or [0])

    def _compare(self) -> rpc.Compare:
        kv = self._model.keys[-1].get(key := self._key())
        revision = kv.mod_revision if kv else 0
        return rpc.Compare(key=key, target=rpc.Compare.MOD, mod_revision=revision)

    # Keys.

    def put(self) -> Request:
        return "KV/Put", rpc.PutRequest(
            key=self._key(), value=self._value(), prev_kv=self._flip(0.3)
        )

    def delete(self) -> Request:
        return "KV/DeleteRange", rpc.DeleteRangeRequest(**self._span(), prev_kv=self._flip())

    def compare_and_put(self) -> Request:
        compare = self._compare()
        put = {"request_put": {"key": compare.key, "value": self._value()}}
        get = {"request_range": {"key": compare.key}}
        return "KV/Txn", rpc.TxnRequest(compare=[compare], success=[put], failure=[get])

    def txn(self) -> Request:
        first, second, third = self._rng.sample(KEYS, 3)
        operations = [
            {"request_put": {"key": first, "value": self._value()}},
            {"request_put": {"key": second, "value": self._value()}},
            {"request_delete_range": {"key": third, "prev_kv": True}},
            {"request_range": self._span()},
        ]
        self._rng.shuffle(operations)
        return "KV/Txn", rpc.TxnRequest(
            compare=[self._compare()], success=operations, failure=operations[:2]
        )

    def failed_txn(self) -> Request:
        never = rpc.Compare(key=b"k-", target=rpc.Compare.VERSION, version=7)
        put = {"request_put": {"key": b"k-", "value": self._value()}}
        return "KV/Txn", rpc.TxnRequest(compare=[never], success=[put])

    def get(self) -> Request:
        return "KV/Range", rpc.RangeRequest(key=self._key())

    def range(self) -> Request:
        return "KV/Range", rpc.RangeRequest(
            **self._span(),
            serializable=self._flip(0.3),
            revision=self._revision() if self._flip() else 0,
            limit=self._rng.choice((0, 2)),
        )

    def read_txn(self) -> Request:
        reads = [{"request_range": self._span()} for _ in range(2)]
        return "KV/Txn", rpc.TxnRequest(compare=[self._compare()], success=reads, failure=reads)

    def compact(self) -> Request:
        return "KV/Compact", rpc.CompactionRequest(revision=self._revision(), physical=self._flip())

    # Leases.

    def grant(self) -> Request | None:
        if len(self._model.now.leases) >= 6:
            return None
        ttl_s = TTL_S_MAX + 1 if self._flip(0.03) else self._rng.choice((2, 3, 5, 10))
        return "Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=self._sim.unique(), TTL=ttl_s)

    def _for_lease(self, name: str, **fields: Any) -> Request | None:
        lease = self._lease()
        request = getattr(rpc, f"Lease{name}Request")(ID=lease, **fields)
        return (f"Lease/Lease{name}", request) if lease else None

    def attach(self) -> Request:
        key = self._rng.choice((ROOT_KEY, OPEN_KEY, OPEN_KEY)) if self._flip(0.3) else self._key()
        return "KV/Put", rpc.PutRequest(key=key, value=self._value(), lease=self._lease())

    def renew(self) -> Request | None:
        return self._for_lease("KeepAlive")

    def revoke(self) -> Request | None:
        return self._for_lease("Revoke")

    def time_to_live(self) -> Request | None:
        if self._flip(0.1):
            return "Lease/LeaseLeases", rpc.LeaseLeasesRequest()
        return self._for_lease("TimeToLive", keys=self._flip())

    # Operations.

    def defragment(self) -> Request:
        return "Maintenance/Defragment", rpc.DefragmentRequest()

    def backup(self) -> Request:
        return "Maintenance/Snapshot", rpc.SnapshotRequest()

    def hash(self) -> Request:
        if self._flip(0.2):
            return "Maintenance/Hash", rpc.HashRequest()
        revision = self._model.now.revision
        return "Maintenance/HashKV", rpc.HashKVRequest(revision=max(1, revision - revision % 10))

    def status(self) -> Request:
        if self._flip():
            return "Maintenance/Status", rpc.StatusRequest()
        return "Cluster/MemberList", rpc.MemberListRequest(linearizable=True)

    def disarm(self) -> Request:
        member_id, alarm = min(self._model.now.alarms, default=(0, rpc.NOSPACE))
        action = rpc.AlarmRequest.DEACTIVATE
        return "Maintenance/Alarm", rpc.AlarmRequest(action=action, memberID=member_id, alarm=alarm)

    def move_leader(self) -> Request:
        target = self._rng.choice([*self._model.now.members] or [1])
        return "Maintenance/MoveLeader", rpc.MoveLeaderRequest(targetID=target)

    def reconfigure(self) -> Request | None:
        now, sim = self._model.now, self._sim
        if not now.members:
            return None
        member_id, action = self._rng.choice([*now.members]), self._rng.random()
        # One at a time, as etcd's docs say: a second new member may be unable to join.
        may_add = all(one.has_joined for one in sim.members()) and len(sim.machines) < MACHINES_MAX
        learners = [one for one in now.members if one not in now.voters]
        if action < 0.6 and learners:
            return "Cluster/MemberPromote", rpc.MemberPromoteRequest(ID=learners[0])
        if action < 0.7 and may_add and len(now.members) <= VOTERS_MAX:
            used = {url for state in sim.oracle.states for url, _ in state.members.values()}
            spare = sim.machines[-1] if sim.machines[-1].url not in used else sim.add_machine()
            request = rpc.MemberAddRequest(peerURLs=[spare.url], isLearner=self._flip(0.7))
            return "Cluster/MemberAdd", request
        if self._flip(0.3):
            request = rpc.MemberUpdateRequest(ID=member_id, peerURLs=[now.members[member_id][0]])
            return "Cluster/MemberUpdate", request
        if len(now.voters) > 3 or member_id not in now.voters:
            return "Cluster/MemberRemove", rpc.MemberRemoveRequest(ID=member_id)
        return None

    def misconfigure(self) -> Request:
        """Return a membership request that must fail."""
        unknown = self._rng.choice([1, *self._model.now.removed])
        voter = self._rng.choice(self._model.now.voters or [1])
        name, fields = self._rng.choice(
            [
                ("Add", {"peerURLs": ["10.0.0.1"]}),
                ("Remove", {"ID": unknown}),
                ("Update", {"ID": unknown, "peerURLs": ["http://10.0.0.99:2380"]}),
                ("Promote", {"ID": unknown}),
                ("Promote", {"ID": voter}),
            ]
        )
        return f"Cluster/Member{name}", getattr(rpc, f"Member{name}Request")(**fields)

    def change_auth(self) -> Request:
        span = {"key": b"k", "range_end": b"l"}
        grant = _permit(**span)
        return self._rng.choice(
            [
                *[("Auth/AuthEnable", rpc.AuthEnableRequest())] * 3,
                *[("Auth/RoleGrantPermission", grant)] * 3,
                ("Auth/AuthDisable", rpc.AuthDisableRequest()),
                (
                    "Auth/RoleRevokePermission",
                    auth.AuthRoleRevokePermissionRequest(role=b"app", **span),
                ),
            ]
        )


def _permit(**span: bytes) -> auth.AuthRoleGrantPermissionRequest:
    return auth.AuthRoleGrantPermissionRequest(name=b"app", perm={"permType": 2, **span})


CLIENT_KINDS = {
    **dict.fromkeys(("put", "compare_and_put", "txn", "failed_txn", "get", "range", "renew"), 1.0),
    **dict.fromkeys(("delete", "read_txn", "grant", "attach", "time_to_live"), 0.4),
    **dict.fromkeys(("compact", "revoke"), 0.1),
}
"""The highest weight of each."""
LEASE_KINDS = {"grant": 1.0, "renew": 1.0, "attach": 1.0, "revoke": 0.5, "time_to_live": 0.2}
UNCHANGING_KINDS = {"failed_txn": 1.0, "get": 0.5, "read_txn": 0.2}
OPERATOR_KINDS = {
    **dict.fromkeys(("defragment", "backup", "hash", "status", "disarm", "move_leader"), 1.0),
    **dict.fromkeys(("reconfigure", "change_auth"), 1.5),
    "misconfigure": 0.7,
}


def draw_weights(rng: Random, kinds: dict[str, float], share: float) -> dict[str, float]:
    """Keep about `share` of the kinds, and at least one."""
    kept = [kind for kind in kinds if rng.random() < share] or [rng.choice([*kinds])]
    return {kind: round(kinds[kind] * rng.uniform(0.1, 1), 2) for kind in kept}


class Workload:
    def __init__(self, sim: Simulation) -> None:
        self._sim, rng = sim, sim.kernel.rng("workload")
        self.is_running = True
        (kinds,) = rng.choices((CLIENT_KINDS, LEASE_KINDS, UNCHANGING_KINDS), (6, 3, 1))
        share = rng.choice((0.1, 0.5, 0.8))
        self.weights = draw_weights(rng, kinds, share if kinds is CLIENT_KINDS else 0.8)
        if "renew" in self.weights:
            self.weights.setdefault("grant", 0.2)
        self.operations = draw_weights(rng, OPERATOR_KINDS, 0.4)
        if kinds is LEASE_KINDS and rng.random() < 0.5:  # a lease's keys need permissions
            self.operations["change_auth"] = 1.0
        self._value_bytes = rng.choice((0, 0, 50, 1_500))
        pause_s, count = rng.choice((0.05, 0.2, 0.5)), rng.choice((2, 4, 8))
        sim.kernel.note("workload", f"{count} clients {self.weights}, operators {self.operations}")
        self.watchers = [
            Watcher(Client(sim, f"w{number}"), *rng.choice(((b"k", b"l"), (KEYS[0], b""))))
            for number in range(rng.choice((0, 1, 3)))
        ]
        self.tasks = [sim.spawn(self._operate(Client(sim, "op"), rng.choice((0.3, 2))))]
        for number in range(count):
            client = Client(sim, f"c{number}", rng.choice((b"root", b"app")))
            client.timeout_s = rng.choice((0.3, 2, 10))
            self.tasks.append(sim.spawn(self._send(client, self.weights, pause_s)))
        for watcher in self.watchers:
            sim.spawn(watcher.run())
        sim.spawn(self._start_added_members())
        self._reactor = Client(sim, "r")
        if rng.random() < 0.6:
            sim.on_event.append(self._react)
        self._reread_share = rng.choice((0, 0.2, 1))

    def _reread(self, client: Client, method: str, request: Any) -> None:
        """Read an acknowledged write at once, by preference from a member that claims to lead."""
        sim, rng = self._sim, client.rng
        if method == "KV/Put":
            read = "KV/Range", rpc.RangeRequest(key=request.key)
        elif method in {"Lease/LeaseGrant", "Lease/LeaseRevoke"}:
            read = "Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=request.ID)
        else:
            return
        leaders = [one for one in sim.machines if one.is_leader]
        for member in leaders if rng.random() < 0.7 else [rng.choice(sim.machines)]:
            self.tasks.append(sim.spawn(self._reactor.attempt(*read, member)))

    def _react(self, member: Machine, rarity: float) -> None:
        """Send a request at a rare moment."""
        client = self._reactor
        if self.is_running and member.is_serving and client.rng.random() < 2 * rarity:
            weights = client.rng.choice((self.weights, self.operations))
            (name,) = client.rng.choices([*weights], [*weights.values()])
            requests = Requests(self._sim, client.rng, self._value_bytes)
            # Users and members are changed in order, by the operator alone.
            if name not in {"change_auth", "reconfigure"} and (
                request := getattr(requests, name)()
            ):
                self.tasks.append(self._sim.spawn(client.attempt(*request, member)))

    async def _send(self, client: Client, weights: dict[str, float], pause_s: float) -> None:
        rng, sim = client.rng, self._sim
        requests, kinds = Requests(sim, rng, self._value_bytes), list(weights)
        stickiness, machine = rng.choice((0, 0.9, 0.99)), None
        while self.is_running:
            make: Callable[[], Request | None] = getattr(
                requests, rng.choices(kinds, list(weights.values()))[0]
            )
            if machine is None or not machine.is_serving or rng.random() >= stickiness:
                machine = rng.choice([sim.leader or machine, *(sim.members() or sim.machines)])
            if request := make():
                is_move = request[0] == "Maintenance/MoveLeader"
                response = await client.attempt(*request, sim.leader if is_move else machine)
                if response is not None and rng.random() < self._reread_share:
                    self._reread(client, *request)
            await asyncio.sleep(rng.expovariate(1 / pause_s))

    async def _operate(self, client: Client, pause_s: float) -> None:
        if "change_auth" in self.operations:
            await self._create_users(client)
        await self._send(client, self.operations, pause_s)

    async def _create_users(self, client: Client) -> None:
        steps = [
            ("Auth/RoleAdd", auth.AuthRoleAddRequest(name=b"app")),
            *(
                ("Auth/UserAdd", auth.AuthUserAddRequest(name=name, password=b"secret"))
                for name in (b"root", b"app")
            ),
            *(
                ("Auth/UserGrantRole", auth.AuthUserGrantRoleRequest(user=name, role=name))
                for name in (b"root", b"app")
            ),
            ("Auth/RoleGrantPermission", _permit(key=OPEN_KEY)),
        ]
        for done, step in enumerate(steps, start=1):  # each adds one to the auth revision
            while self._sim.oracle.model.now.auth_revision <= done:
                await client.attempt(*step)
                await asyncio.sleep(0.2)

    async def _start_added_members(self) -> None:
        while True:
            for member in self._sim.members():
                if not member.has_started:
                    member.start()
            await asyncio.sleep(1)
