"""Random clients. Each seed switches some kinds of request off, and weights the rest."""

import asyncio
from collections.abc import Coroutine
from random import Random
from typing import Any

from kvorum.proto import rpc_pb2 as rpc
from tests.simulation.clients import client_requests as kinds
from tests.simulation.clients.client import Call, Client
from tests.simulation.clients.contenders import Contender, observe
from tests.simulation.clients.crowds import crowd
from tests.simulation.clients.generator import KEY_SETS, PASSWORDS, USERS, Vocabulary
from tests.simulation.clients.operator_requests import (
    AUTH_KINDS,
    OPERATOR_KINDS,
    Requests,
    auth_request,
)
from tests.simulation.clients.probes import probes
from tests.simulation.clients.watcher import Watcher
from tests.simulation.cluster import Simulation
from tests.simulation.model.model_auth import ROOT, Auth
from tests.simulation.situations import LOGGED
from tests.simulation.world.machine import Machine

AUTH_SHARE, LOCK_SHARE, CHURN_SHARE = 0.35, 0.2, 0.18
"""Of the seeds. In the last, the operator does nothing but change the members."""
OCCUPATIONS_MAX = 24
"""The requests for members that are receiving a snapshot."""
DENSE_REQUESTS = 2_500
"""A single member is cheap to run, so its clients send this many in haste, and of most kinds."""


def draw_weights(rng: Random, kinds: dict[str, float], share: float) -> dict[str, float]:
    """Keep about `share` of the kinds, and at least one."""
    kept = [kind for kind in kinds if rng.random() < share] or [rng.choice([*kinds])]
    return {kind: round(kinds[kind] * rng.uniform(0.1, 1), 3) for kind in kept}


def _draw_client_weights(rng: Random) -> dict[str, float]:
    tables = kinds.CLIENT_KINDS, kinds.LEASE_KINDS, kinds.HISTORY_KINDS, kinds.UNCHANGING_KINDS
    (table,) = rng.choices(tables, (10, 5, 4, 1))
    share = rng.choice((0.2, 0.5, 0.8)) if table is kinds.CLIENT_KINDS else 0.85
    weights = draw_weights(rng, table, share)
    if table is not kinds.UNCHANGING_KINDS and not weights.keys() & {*kinds.WRITE_KINDS, "attach"}:
        weights[rng.choice([*kinds.WRITE_KINDS])] = 0.5
    if weights.keys() & {"renew", "attach", "revoke", "time_to_live"}:
        weights.setdefault("grant", 0.2)
    return weights


class Workload:
    def __init__(self, sim: Simulation) -> None:
        self._sim, rng = sim, sim.kernel.rng("workload")
        self.is_running = True
        is_dense = sim.settings.voters == 1 and rng.random() < 0.8
        self._hasty_requests = is_dense * DENSE_REQUESTS
        self.weights = _draw_client_weights(rng)
        if is_dense:
            self.weights = draw_weights(rng, kinds.CLIENT_KINDS, 0.9) | self.weights
        self.operations = draw_weights(rng, OPERATOR_KINDS, 0.4)
        operator_pause_s = rng.choice((0.3, 2))
        if rng.random() < CHURN_SHARE:
            self.operations, operator_pause_s = {"reconfigure": 1.0}, 0.3
        self.words = Vocabulary(
            keys=rng.choice(KEY_SETS),
            value_bytes=rng.choice(
                (1_500,) if sim.config.quota_backend_bytes else (0, 0, 50, 1_500)
            ),
            option_chance=rng.choice((0.03, 0.1, 0.2)),
            has_fixed_members="reconfigure" not in self.operations,
        )
        self._reread_share = rng.choice((0, 0.2, 1))
        self._reactor, self._slow_reader = Client(sim, "r"), Client(sim, "slow")
        self._slow_reader.is_slow = True
        self._occupations = OCCUPATIONS_MAX
        self.tasks: list[asyncio.Task[Any]] = []
        self._users = (ROOT,)
        if rng.random() < AUTH_SHARE * (2 if is_dense else 1):
            self._start_auth(rng)
        self._start(self._send(Client(sim, "op"), self.operations, operator_pause_s))
        if sim.config.quota_backend_bytes and rng.random() < 0.5:
            self._start(self._fill(Client(sim, "filler"), rng.uniform(1, 5)))
        self._start_clients(rng)
        self._start_watchers(rng)
        if rng.random() < LOCK_SHARE * (2 if is_dense else 1):
            self._start_contenders(rng)
        sim.spawn(self._start_added_members())
        if rng.random() < 0.6:
            sim.on_event.append(self._react)
        if rng.random() < 0.7:
            sim.on_situation.append(self._occupy_receivers)

    def _start(self, work: Coroutine[Any, Any, Any]) -> None:
        self.tasks.append(self._sim.spawn(work))

    def requests(self, client: Client) -> Requests:
        return Requests(self._sim, client.rng, self.words, client.user)

    def _start_clients(self, rng: Random) -> None:
        pause_s, count = rng.choice((0.05, 0.2, 0.5)), rng.choice((2, 4, 8))
        self._sim.kernel.note(
            "workload",
            f"{count} clients {self.weights}, {len(self.words.keys)} keys, users {self._users},"
            f" operators {self.operations}",
        )
        for number in range(count):
            client = Client(self._sim, f"c{number}", self._users[number % len(self._users)])
            client.timeout_s = rng.choice((0.3, 2, 10))
            weights = self.weights
            if client.user != ROOT:  # it also tries what only root may do
                weights = weights | dict.fromkeys(("trespass", "read_auth"), 0.05)
            self._start(self._send(client, weights, pause_s))

    async def _fill(self, client: Client, after_s: float) -> None:
        """Exceed the quota, which the other clients seldom do before the faults end."""
        await asyncio.sleep(after_s)
        while self.is_running and not self._sim.oracle.model.now.alarms:
            value = (b"%d" % self._sim.unique()).ljust(1_200, b".")
            request = rpc.PutRequest(key=client.rng.choice(self.words.keys), value=value)
            await client.attempt("KV/Put", request)
            await asyncio.sleep(0.02)

    def _start_watchers(self, rng: Random) -> None:
        self.watchers: list[Watcher] = []
        for number in range(rng.choice((0, 1, 2, 3))):
            client = Client(self._sim, f"w{number}", self._users[number % len(self._users)])
            span = rng.choice(((b"k", b"l"), (b"\0", b"\0"), (self.words.keys[0], b"")))
            others = self.requests(client) if rng.random() < 0.7 else None
            watcher = Watcher(client, *span, others=others)
            self._sim.spawn(watcher.run())
            if client.user == ROOT:  # another user's may be denied for good
                self.watchers.append(watcher)

    def _start_contenders(self, rng: Random) -> None:
        names = rng.choice(([b"La"], [b"La", b"La/b"], [b"La", b"Lb"]))
        for number in range(rng.choice((2, 3, 5))):
            client = Client(self._sim, f"l{number}", rng.choice((ROOT, *self._users)))
            self._start(Contender(client, names).run(lambda: self.is_running))
        self._sim.spawn(observe(Client(self._sim, "observer"), names[0], lambda: self.is_running))

    def _start_auth(self, rng: Random) -> None:
        self._users = USERS
        self._probers = [Client(self._sim, f"p{name.decode()}", name) for name in USERS]
        self._sim.oracle.on_auth_change = self._probe
        self._sim.on_call.append(self._race_logins)
        self._start(self._read_seldom(Client(self._sim, "seldom")))
        weights = draw_weights(rng, AUTH_KINDS, 0.8)
        self._start(self._administer(Client(self._sim, "admin"), weights, rng.choice((0.2, 1, 3))))
        if rng.random() < 0.7:
            self._start(self._gather_crowds())

    async def _administer(self, client: Client, weights: dict[str, float], pause_s: float) -> None:
        requests, model = self.requests(client), self._sim.oracle.model
        while self.is_running and not model.now.auth.enabled:
            if not model.now.auth.is_root(ROOT):  # which must fail
                await client.attempt(*auth_request("AuthEnable"), self._sim.leader)
            steps = requests.missing_setup() or [auth_request("AuthEnable")]
            await asyncio.gather(*(client.attempt(*step, self._sim.leader) for step in steps))
            await asyncio.sleep(0.1)
        await self._send(client, weights, pause_s)

    def _probe(self, before: Auth, after: Auth) -> None:
        for client in self._probers if self.is_running and after.enabled else ():
            if client.token is None or not before.enabled:
                self._learn_password(client)
                self._start(client.log_in(self._sim.leader))
            else:
                for request, member in probes(client, self.words.keys, before, after):
                    self._start(client.attempt(*request, member))

    def _race_logins(self, call: Call) -> None:
        """Log in with a password while it is changed, or its user deleted."""
        is_ending = call.method in {"Auth/UserChangePassword", "Auth/UserDelete"}
        user = is_ending and self._sim.oracle.model.now.auth.users.get(call.request.name)
        if user and self.is_running and call.request.name != ROOT:
            client = Client(self._sim, f"racer{self._sim.unique()}", call.request.name)
            client.password = next(filter(user.accepts, PASSWORDS), client.password)
            for _ in range(2):
                self._start(self._log_in_soon(client))

    async def _log_in_soon(self, client: Client) -> None:
        settings = self._sim.settings
        commit_s = 2 * (settings.network_latency_s + settings.disk_latency_s)
        await asyncio.sleep(commit_s * client.rng.random())
        await client.log_in(self._sim.leader)

    async def _read_seldom(self, client: Client) -> None:
        """Use a token about as often as the shortest TTL allows. Other clients are too busy."""
        member = None
        while self.is_running:
            await asyncio.sleep(client.rng.uniform(0.5, 3.5))
            member = member if member and member.is_serving else self._sim.leader
            await client.attempt("KV/Range", rpc.RangeRequest(key=b"k", serializable=True), member)

    async def _gather_crowds(self) -> None:
        root, user = Client(self._sim, "crowd"), Client(self._sim, "crowd-app", USERS[1])
        while self.is_running:
            await asyncio.sleep(root.rng.uniform(0.5, 4))
            if self._sim.oracle.model.now.auth.enabled:
                self._learn_password(user)
                await crowd(root, user)

    def _reread(self, client: Client, method: str, request: Any) -> None:
        """Read an acknowledged write at once, by preference from a member that claims to lead."""
        sim, rng = self._sim, client.rng
        if method == "KV/Put":
            read = "KV/Range", rpc.RangeRequest(key=request.key)
        elif method in {"Lease/LeaseGrant", "Lease/LeaseRevoke"} and request.ID:
            read = "Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=request.ID)
        else:
            return
        leaders = [one for one in sim.machines if one.is_leader]
        for member in leaders if rng.random() < 0.7 else [rng.choice(sim.machines)]:
            self._start(self._reactor.attempt(*read, member))

    def _react(self, member: Machine, rarity: float) -> None:
        """Send a request at a rare moment."""
        client = self._reactor
        if self.is_running and member.is_serving and client.rng.random() < 2 * rarity:
            weights = client.rng.choice((self.weights, self.operations))
            (name,) = client.rng.choices([*weights], [*weights.values()])
            # Members are changed in order, by the operator alone.
            if name != "reconfigure" and (request := getattr(self.requests(client), name)()):
                self._start(client.attempt(*request, member))

    def _occupy_receivers(self, situation: str, leader: Machine) -> None:
        """Keep a member at work on its database until a snapshot has replaced that."""
        if situation == LOGGED["sending database snapshot"] and self.is_running:
            for member in self._sim.followers:
                if member.is_serving and self._sim.member_ids[member] in leader.outbox.snapshots:
                    self._start(self._occupy(member))

    async def _occupy(self, member: Machine) -> None:
        client, seen = self._reactor, self._sim.oracle.seen[member.name]
        requests, loaded_s = self.requests(client), seen.loaded_s
        everything = "KV/Range", rpc.RangeRequest(key=b"\0", range_end=b"\0", serializable=True)
        hashing = "Maintenance/HashKV", rpc.HashKVRequest()
        work = client.rng.choice(
            (*[requests.defragment()] * 3, requests.backup(), hashing, *[everything] * 2)
        )
        if work is everything:
            client = self._slow_reader
        for _ in range(OCCUPATIONS_MAX // 4):
            if self._occupations > 0 and seen.loaded_s == loaded_s:
                self._occupations -= 1
                await client.attempt(*work, member)

    async def _send(self, client: Client, weights: dict[str, float], pause_s: float) -> None:
        rng, sim, requests = client.rng, self._sim, self.requests(client)
        stickiness, machine = rng.choice((0, 0.9, 0.99)), None
        while self.is_running:
            (kind,) = rng.choices([*weights], [*weights.values()])
            if machine is None or not machine.is_serving or rng.random() >= stickiness:
                machine = rng.choice([sim.leader or machine, *(sim.members() or sim.machines)])
            if request := getattr(requests, kind)():
                self._learn_password(client)
                is_move = request[0] == "Maintenance/MoveLeader"
                response = await client.attempt(*request, sim.leader if is_move else machine)
                if response is not None and kind == "grant" and not request[1].ID:
                    self.words.leases.append(response.ID)
                if response is not None and rng.random() < self._reread_share:
                    self._reread(client, *request)
            is_served = machine is not None and machine.is_serving
            is_hasty = self._hasty_requests > 0 and weights is not self.operations and is_served
            self._hasty_requests -= is_hasty
            await asyncio.sleep(rng.expovariate((10 if is_hasty else 1) / pause_s))

    def _learn_password(self, client: Client) -> None:
        """A user is slow to hear of its new password, and tries the old one meanwhile."""
        user = self._sim.oracle.model.now.auth.users.get(client.user)
        if user and not client.token and client.rng.random() < 0.5:
            client.password = next(filter(user.accepts, PASSWORDS), client.password)

    async def _start_added_members(self) -> None:
        while True:
            for member in self._sim.members():
                if not member.has_started:
                    member.start()
            await asyncio.sleep(1)
